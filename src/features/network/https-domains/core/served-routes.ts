import type { ClusterView } from '#core/master/cluster-view.ts';
import type { NodeId } from '#model/ids.ts';
import { exclusionOf } from '#features/network/service-network/core.ts';
import { type Route, routesOf, settingsOf } from '../model.ts';
import { PRIVATE_NAME } from './certificate-plan.ts';
import { publicMachines } from './public-addresses.ts';

/**
 * The domains in one machine's proxy: those of its site, and the public names that a hook points at it. `foreign`: those of other
 * sites that share a name with one of them. They get no replica here, but keep their directives, which may guard the rest of the name.
 */
export function routesOn(
  view: Pick<ClusterView, 'state' | 'facts'>,
  node: NodeId,
): { routes: Route[]; foreign: ReadonlySet<Route> } {
  const { state } = view;
  const isAnnounced =
    settingsOf(state).hook !== undefined &&
    publicMachines(view).some(({ id, addresses }) => id === node && addresses.length > 0);
  const isServed = ({ name, issuer, task }: Route): boolean =>
    exclusionOf(state, task.spec, node) !== 'site' || (isAnnounced && issuer !== 'cluster' && !PRIVATE_NAME.test(name));
  const all = routesOf(state);
  const names = new Set(all.filter(isServed).map(({ name }) => name));
  const routes = all.filter(({ name }) => names.has(name));
  return { routes, foreign: new Set(routes.filter((route) => !isServed(route))) };
}
