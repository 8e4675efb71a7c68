import type { FeatureCore } from '../../../core/peer/feature.ts';
import {
  abortJob,
  addSchedule,
  cancelJob,
  configureScheduler,
  fireSchedule,
  removeJob,
  startJob,
  submitJob,
} from './commands.ts';
import { cron, retention, scheduler } from './controllers.ts';
import { followTasks } from './follow-tasks.ts';
import { jobs, schedules, settings, submissions } from './records.ts';
import { resizeTask } from './resize.ts';
import { watchdog } from './watchdog.ts';

export const jobsCore: FeatureCore = {
  records: [jobs, submissions, schedules, settings],
  commands: [
    submitJob,
    startJob,
    abortJob,
    cancelJob,
    removeJob,
    addSchedule,
    fireSchedule,
    configureScheduler,
    resizeTask,
  ],
  afterApply: followTasks,
  controllers: [scheduler, watchdog, cron, retention],
};
