import { apiTests } from './api-checks.ts';
import { clusterForTests } from './cluster.ts';
import { machineTests } from './machines-checks.ts';
import { runningTaskTests } from './running-tasks-checks.ts';
import { taskTests } from './tasks-checks.ts';
import { wrongInputTests } from './wrong-input-checks.ts';

// These share a cluster. The order matters: the first test of tasks expects only `talk`, and the last test of the API stops it.

const cluster = clusterForTests();
wrongInputTests(cluster);
machineTests(cluster);
taskTests(cluster);
runningTaskTests(cluster);
apiTests(cluster);
