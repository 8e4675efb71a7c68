import { join, resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { shortList } from '#model/short-list.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import type { DeployView, StoredProject } from '#features/applications/compose/schemas.ts';
import type { MountPlan } from '#features/data/project-volumes/document.ts';
import { fitted, GIT_LIMITS } from '../model.ts';
import { alignBind, downloadSeed, hasContent } from './binds.ts';
import { Checkout } from './checkout.ts';
import { differenceOfFiles, differenceOfPaths } from './difference.ts';
import { partFromGit } from './env-files.ts';
import { clientOf, GitProject, shortHash } from './project.ts';
import type { Answers, Requests } from './protocol.ts';

const tools = await loadProjectTools();

const NAMES_SHOWN = 10;

/** Digests what a project has at the paths that come from git. `seeds` is by volume. */
function storedDigest(
  project: StoredProject,
  seeds: Readonly<Record<string, string>>,
  paths: readonly string[],
): string {
  return shortHash(
    paths.map((name) => {
      const text = project.files.find(({ path }) => path === name)?.text;
      const volume = Object.keys(project.binds).find((one) => (project.binds[one] || '.') === name);
      return [
        name,
        text && partFromGit(text.replace(/\r\n?/g, '\n')),
        project.resources[name],
        volume && seeds[volume],
      ];
    }),
  );
}

/** Decides for each bind whether it gets git's files, and prepares those that do. A bind without files in git keeps what it has. */
async function prepareBinds(client: ApiClient, checkout: Checkout, files: GitProject, holdings: MountPlan['holdings']) {
  const kept = new Map<string, string>();
  const [fromGit, questions, differences] = [[] as string[], [] as string[], [] as string[]];
  const undelivered = new Map<string, string>();
  for (const { volume, path, adoptedFrom, isData, isLive } of new Map(
    holdings.map((one) => [one.volume, one]),
  ).values()) {
    const source = path ?? adoptedFrom;
    if (source === undefined) continue;
    const [name, seed] = [files.nameOf(source) || '.', files.view?.seeds[volume]];
    const real = isWithin(source, checkout.root) ? checkout.locate(source) : undefined;
    const isInCluster = adoptedFrom !== undefined || (isLive && seed !== undefined);
    if (!hasContent(checkout, real) || isInCluster) {
      if (hasContent(checkout, real)) undelivered.set(name, real);
      if (seed !== undefined) kept.set(volume, seed);
      else if (path !== undefined && real === undefined && (!isData || tools.looksLikeFile(path)))
        questions.push(`git has no ${checkout.nameOf(path)}, so that bind would be an empty directory`);
      continue;
    }
    fromGit.push(name);
    await checkout.prepareBind(real);
    const deployed = checkout.scratch(join('.binds', volume, 'content'));
    if (seed === undefined || !(await downloadSeed(client, seed, deployed))) continue;
    await alignBind(checkout, deployed, real);
    const hasSecrets = isWithin(files.directory, real) || [...checkout.decrypted].some((one) => isWithin(one, real));
    if (!hasSecrets) differences.push(await differenceOfPaths(deployed, real, name));
  }
  return { kept, fromGit, questions, differences, undelivered };
}

const isChange = ({ action }: DeployView['steps'][number]): boolean => ['create', 'update', 'remove'].includes(action);

/** The variables that the deployed files leave unset too. */
function unsetBefore(stack: string, stored: StoredProject | undefined): string[] {
  const project = stored && tools.unlessInvalid(() => tools.loadProject(tools.storedOptions(stack, stored)));
  return [...(project?.diagnostics.unsetVariables.keys() ?? [])];
}

/** Plans the deployment of a stack's files in git. Nothing in the cluster changes before `upload`. */
export async function compare({ source, known, deployed, choices }: Requests['compare']) {
  // Each stack gets a checkout of its own, because its binds are changed in place.
  const [checkout, client] = [await Checkout.create(source), clientOf(source)];
  const files = await GitProject.open(client, checkout, known);
  // The flags that name a bind are relative to the stack's folder.
  process.chdir(files.directory);
  const { holdings } = await files.load(client);
  const [digest, before] = [files.digest(), files.view?.project];
  const binds = await prepareBinds(client, checkout, files, holdings);
  const asked = new Set<string>();
  const flags = { ...choices, ignoresTimes: true, onQuestion: (question: string) => asked.add(question) };
  const edit = await checkout.decrypting(() =>
    tools.prepareEdit(client, { ...files.options(), seeds: binds.kept }, flags),
  );
  const { request, plan, project } = edit;
  const after = request.project;
  if (after === undefined) throw new TaskOrgError('too_large', tools.TOO_LARGE);
  const wanted = Object.fromEntries(
    edit.mountPlan.holdings.flatMap(({ volume, seed }) => (seed ? [[volume, seed]] : [])),
  );
  // A bind for which a person chose the cluster's files keeps its seed.
  const seeds = { ...wanted, ...Object.fromEntries(edit.binds.keptSeeds) };
  const paths = [...new Set([...files.supplied, ...binds.fromGit])].sort();
  const stored = storedDigest(after, seeds, paths);
  const presentAt = (names: readonly string[]) => before && storedDigest(before, before.deployed?.seeds ?? {}, names);
  const isEdited = deployed !== undefined && before !== undefined && presentAt(deployed.paths) !== deployed.stored;
  const earlier = unsetBefore(known.stack, before);
  const unset = [...project.diagnostics.unsetVariables.keys()].filter((name) => !earlier.includes(name));
  const others = before === undefined ? await tools.otherNames(client, project) : [];
  const isEncrypted = (name: string): boolean =>
    [...checkout.decrypted].some((path) => path.startsWith(resolve(files.directory, name)));
  const deliveries = edit.binds.view.map((bind) => ({
    isWithheld: bind.withheld !== undefined,
    lines: tools.describeDelivery(bind.path, bind, true, `git approve ${known.stack}`),
  }));
  const difference = [
    ...plan.steps.filter(isChange).map((step) => `${step.service || step.task} ${tools.describeAction(step)}\n`),
    ...deliveries.flatMap(({ isWithheld, lines }) => (isWithheld ? [] : lines.map((line) => `${line}\n`))),
    await differenceOfFiles(checkout, before, after, isEncrypted),
    ...binds.differences,
  ].join('');
  const inRepository = (text: string): string => text.replaceAll(`${checkout.root}/`, '');
  const answer: Answers['compare'] = {
    request,
    after: {
      digest,
      paths,
      stored,
      ...(binds.undelivered.size > 0 && {
        undelivered: [...binds.undelivered].map((one) => ({ name: one[0], digest: files.digest([one]) })),
      }),
    },
    changesTasks: plan.steps.some(isChange),
    isDrifted: isEdited && presentAt(paths) !== stored,
    questions: [
      ...(unset.length > 0 ? [`neither git nor the cluster sets ${shortList(unset, NAMES_SHOWN)}`] : []),
      ...[...binds.questions, ...asked, ...edit.renamed, ...(edit.abandoned ? [edit.abandoned] : [])],
    ].map(inRepository),
    withheld: deliveries.flatMap(({ isWithheld, lines }) =>
      isWithheld ? lines.join('; ').replace(/^warning: /, '') : [],
    ),
    otherNames: others,
    blocked: plan.blocked,
    irreversible: plan.irreversible,
    difference:
      difference.length > GIT_LIMITS.differenceLength
        ? `${difference.slice(0, GIT_LIMITS.differenceLength)}\n[the rest is left out]\n`
        : difference,
    notes: [
      ...(plan.endsHistory ?? []),
      ...[...binds.undelivered.keys()].map(
        (name) => `git's files in ${name} are not delivered, because that folder's data is in the cluster`,
      ),
      ...project.diagnostics.warnings,
    ]
      .slice(0, NAMES_SHOWN)
      .map((text) => fitted(inRepository(text).slice(0, 300))),
    hasLiveFolders: holdings.some(({ isLive }) => isLive) || (project.choices?.live?.length ?? 0) > 0,
  };
  return { ...answer, upload: () => edit.upload(() => {}) };
}
