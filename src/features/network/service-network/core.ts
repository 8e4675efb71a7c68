export { hasNetwork, networkCore, portsCollide } from './core/commands.ts';
export {
  type DirectoryInput,
  isReplicaReachable,
  type Service,
  serviceDirectory,
  type ServiceReplica,
} from './core/directory.ts';
export { dockerContainers, dockerNetworkId } from './core/docker-networks.ts';
export { viaServiceNetwork } from './core/faults.ts';
export { fixedAddressIndex } from './core/fixed-addresses.ts';
export { parseSavedRules } from './core/iptables.ts';
export { joinerOverlap } from './core/links.ts';
export { configOf, domainOf, machines, subnetOf, vipOf } from './core/records.ts';
export { changeWithheld, isWithheld, withheld, WithheldChange } from './core/withheld.ts';
export {
  bypassesFirewall,
  type Exclusion,
  exclusionOf,
  Firewall,
  isOutwardPort,
  LinkReport,
  type MachineSite,
  machineSites,
  type Origin,
  originKey,
  origins,
  publishers,
  SITE_LIMITS,
} from './core/sites.ts';
export { isAway } from './core/other-sites.ts';
