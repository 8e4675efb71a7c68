import { writeFile } from 'node:fs/promises';
import { type Command, Option } from 'commander';
import { stringify } from 'yaml';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { print, printWarnings } from '#terminal/output.ts';
import { loadProject, type Project } from '../loader/load-project.ts';
import { renderProject } from '../loader/render.ts';
import { imageOf } from '../translate/names.ts';
import { optionsOrStored } from './project.ts';

const LISTS: Readonly<Record<string, (project: Project) => string[]>> = {
  services: ({ services }) => [...services.keys()],
  volumes: ({ model }) => Object.keys(model.volumes ?? {}),
  networks: ({ model }) => Object.keys(model.networks ?? {}),
  images: (project) => [...project.services.keys()].map((name) => imageOf(project, name)),
  profiles: ({ allServices }) => [...allServices.values()].flatMap(({ profiles = [] }) => profiles).sort(),
};

export function configCommand(compose: Command): void {
  const command = compose
    .command('config [service...]')
    .description('print the merged project in long form; needs no peer')
    .addOption(new Option('--format <format>', 'output format').choices(['yaml', 'json']).default('yaml'))
    .option('-o, --output <file>', 'write the project to this file')
    .option('-q, --quiet', 'only validate');
  for (const name of Object.keys(LISTS)) command.option(`--${name}`, `only the names of its ${name}`);
  command.action(async (services: string[], flags: Record<string, unknown>) => {
    const connect = () => new ApiClient(resolveTarget(command.optsWithGlobals()));
    const project = loadProject({ ...(await optionsOrStored(compose, connect)), services });
    printWarnings([...project.diagnostics.warnings]);
    if (flags.quiet) return;
    const list = Object.entries(LISTS).find(([name]) => flags[name])?.[1];
    if (list) {
      for (const name of new Set(list(project))) print(name);
      return;
    }
    const text =
      flags.format === 'json'
        ? JSON.stringify(renderProject(project.model, false), null, 2)
        : stringify(renderProject(project.model, true), { lineWidth: 0, compat: 'yaml-1.1' }).slice(0, -1);
    if (typeof flags.output === 'string') await writeFile(flags.output, `${text}\n`);
    else print(text);
  });
}
