import type { FieldIssue } from './errors.ts';
import { isRecord } from './schema-check.ts';

// Recognises the documents of other systems, for which a list of unknown fields would not help.

const FOG05 = 'rewrite it as an architecture, as shown in docs/from-fog05.md';
const ORCHESTRATOR = 'rewrite it as a chain, as shown in docs/from-orchestrator.md';
const RESTFUL_SWARM = 'submit it with task-org job submit, as shown in docs/from-restfulswarm.md';

/**
 * A document has a format if it has all of its paths, where `0` is the first item of a list. No valid document of ours may match a row.
 * Each row needs two foreign names, so that a document of ours with one stray field keeps its ordinary error.
 */
const FORMATS: readonly (readonly [paths: readonly string[], what: string, advice: string])[] = [
  [['hypervisor', 'computation_requirements'], 'a fog05 FDU descriptor', FOG05],
  [['fdus', 'entity_version'], 'a fog05 entity descriptor', FOG05],
  [['fdus.0.hypervisor'], 'a fog05 atomic entity descriptor', FOG05],
  [['atomic_entities', 'id'], 'a fog05 entity descriptor', FOG05],
  [['net_type', 'uuid'], 'a fog05 network descriptor', FOG05],
  // fog05 used manifests before it had FDUs.
  [['entity_data', 'type'], 'a fog05 atomic entity manifest', FOG05],
  [['components.0.manifest'], 'a fog05 entity manifest', FOG05],
  [['template.0.blueprint'], 'an Orchestrator service type', ORCHESTRATOR],
  [['blueprint.handlers.0.handler_type'], 'an Orchestrator blueprint', ORCHESTRATOR],
  [['handlers.0.handler_type', 'links'], 'an Orchestrator blueprint', ORCHESTRATOR],
  [['job_name', 'job_info'], 'a RESTfulSwarm job', RESTFUL_SWARM],
];

function child(value: unknown, key: string): unknown {
  if (key === '0') return Array.isArray(value) ? value[0] : undefined;
  return isRecord(value) ? value[key] : undefined;
}

/** The one issue to report for another system's document, in place of the schema's issues. Undefined for any other value. */
export function foreignIssues(document: unknown): [FieldIssue] | undefined {
  for (const [paths, what, advice] of FORMATS)
    if (paths.every((path) => path.split('.').reduce(child, document) !== undefined))
      return [{ path: '', message: `this is ${what}; ${advice}` }];
  return undefined;
}
