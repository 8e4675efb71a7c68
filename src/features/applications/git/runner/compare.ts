import { resolve } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import type { DeployView, StoredProject } from '#features/applications/compose/schemas.ts';
import { isAdoptedSeed } from '#features/data/project-volumes/document.ts';
import { fitted, GIT_LIMITS } from '../model.ts';
import { Checkout } from './checkout.ts';
import { Deliveries } from './deliveries.ts';
import { differenceOfFiles } from './difference.ts';
import { partFromGit } from './env-files.ts';
import { clientOf, GitProject, shortHash } from './project.ts';
import type { Answers, Requests } from './protocol.ts';

const tools = await loadProjectTools();

const NAMES_SHOWN = 10;
/** An approval names the text of its questions, so the counts and ages, which change with every backup, are in the notes. */
const ENDS_HISTORY = 'it would delete backups or end their history, as its notes say';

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
  const { binds: mounted } = await files.load(client);
  const [digest, before] = [files.digest(), files.view?.project];
  const binds = new Deliveries(client, checkout, files);
  for (const bind of mounted) await binds.add(bind);
  const asked = new Set<string>();
  const flags = { ...choices, ignoresTimes: true, onQuestion: (question: string) => asked.add(question) };
  const edit = await checkout.decrypting(() =>
    tools.prepareEdit(client, { ...files.options(), seeds: binds.kept, bindSources: binds.sources }, flags),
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
  const others = before === undefined ? await tools.otherNames(client, project, true) : [];
  const isEncrypted = (name: string): boolean =>
    [...checkout.decrypted].some((path) => path.startsWith(resolve(files.directory, name)));
  const deliveries = edit.binds.view.map((bind) => {
    const replaced = isAdoptedSeed(wanted[bind.volume]) ? "only git's files in it" : undefined;
    const lines = tools.describeDelivery(bind.path, bind, true, `git approve ${known.stack}`, replaced);
    return { isWithheld: bind.withheld !== undefined, lines };
  });
  for (const { name, volume = '' } of mounted) {
    const real = binds.sources.get(volume);
    if (real === undefined || !edit.binds.undelivered.includes(volume)) continue;
    if (edit.binds.view.some((one) => one.volume === volume && one.withheld)) continue;
    if (choices.useCluster?.some((one) => resolve(one) === real))
      binds.notes.push(`${name} has kept the cluster's files, as was chosen with --use-cluster`);
    else binds.undelivered.set(name, { real, reason: 'the cluster has the data of that live folder' });
  }
  const { formerDirectory } = files;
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
        undelivered: [...binds.undelivered].map(([name, { real }]) => ({ name, digest: files.digest([[name, real]]) })),
      }),
      ...(formerDirectory !== undefined && formerDirectory.length <= 1024 && { formerDirectory }),
    },
    changesTasks: plan.steps.some(isChange),
    // A rollback to a spec without a seed leaves the later files in an adopted folder.
    isDrifted: (isEdited && presentAt(paths) !== stored) || (binds.isAdoptedOutdated && deployed?.digest === digest),
    fileQuestions: binds.fileQuestions,
    obstacles: Object.fromEntries([...binds.undelivered].map(([name, { reason }]) => [name, reason])),
    questions: [
      ...(unset.length > 0 ? [`neither git nor the cluster sets ${shortList(unset, NAMES_SHOWN)}`] : []),
      ...(plan.endsHistory?.length ? [ENDS_HISTORY] : []),
      ...[...binds.questions, ...asked, ...edit.leftData],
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
      ...[...binds.undelivered].map(
        ([name, { reason }]) => `git's files in ${name} are not delivered, because ${reason}`,
      ),
      ...binds.notes,
      ...project.diagnostics.warnings,
    ]
      .slice(0, NAMES_SHOWN)
      .map((text) => fitted(inRepository(text).slice(0, 300))),
    hasLiveFolders: edit.wholePlan.holdings.some(({ isLive }) => isLive) || (project.choices?.live?.length ?? 0) > 0,
  };
  const upload = async (): Promise<void> => {
    for (const one of binds.uploads) await one();
    await edit.upload(() => {});
  };
  return { ...answer, upload };
}
