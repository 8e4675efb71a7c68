import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { shortList } from '#model/short-list.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { Access, fitted, type Link, links } from '../model.ts';
import { saveLink } from './link-state.ts';

const ENTRIES_SHOWN = 10;

/** Replaces a stack's grant. An empty list revokes it. The link's new `stamp` stops a deployment that was checked against the old one. */
export const setGrant = defineCommand({
  name: 'git.set-grant',
  schema: Closed({ stack: StackName, access: Access, by: Str(64) }),
  apply: (change, { stack, access, by }) => {
    const before = links.get(change.state, stack);
    if (before === undefined)
      return refused('not_found', 'it follows no repository; task-org git ls lists those that do');
    const { grant, comparedRevision, ...rest } = before;
    if (grant === undefined && access.length === 0) return refused('not_found', 'it has no grant');
    const link: Link = { ...rest, ...(access.length > 0 && { grant: { access, by, at: change.at } }) };
    const isAffected = link.state === 'held' || link.state === 'waiting' || comparedRevision === undefined;
    saveLink(change, stack, isAffected ? link : { ...link, comparedRevision });
    const commits = `commits of the repository ${link.repository} to stack ${stack}`;
    if (access.length === 0) addEvent(change, 'git.revoked', stack, `${by} revoked the grant for ${commits}`);
    else
      addEvent(change, 'git.granted', stack, fitted(`${by} granted ${commits}: ${shortList(access, ENTRIES_SHOWN)}`));
    return OK;
  },
});
