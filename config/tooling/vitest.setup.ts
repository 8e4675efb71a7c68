import fc from 'fast-check';

// Every peer that a test starts inherits this, so that no engine contacts a public registry. Tests of pulling turn it on for
// lab hosts, which have no route out, and run a registry of their own.
process.env.TASKORG_IMAGES_REGISTRY = 'never';

// The same cases every time, so that a failure is of the change and not of the day. FC_SEED=$RANDOM looks for others.
fc.configureGlobal({ seed: Number(process.env.FC_SEED ?? 1) });
