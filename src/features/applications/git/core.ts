import type { FeatureCore } from '#core/peer/feature.ts';
import { setGrant } from './core/grants.ts';
import { outcomeHook } from './core/follow-update.ts';
import { approve, deployCommit, importLink, recordComparison, setPolicy, unlink } from './core/links.ts';
import { putRepository, recordPoll, removeRepository, requestPoll } from './core/repositories.ts';
import { fetchStates, links, repositories } from './model.ts';

export { gitProblems } from './core/views.ts';

export const gitCore: FeatureCore = {
  records: [repositories, fetchStates, links],
  commands: [
    ...[putRepository, removeRepository, requestPoll, recordPoll],
    ...[recordComparison, deployCommit, approve, setPolicy, setGrant, unlink, importLink],
  ],
  afterApply: outcomeHook,
};
