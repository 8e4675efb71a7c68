// Which machines can run which images. Platforms are written as in the OCI image specification: `linux/arm64`.

/** Names used by Node.js and uname, and the OCI name of each. */
const OCI_NAMES: ReadonlyMap<string, string> = new Map([
  ['x64', 'amd64'],
  ['x86_64', 'amd64'],
  ['ia32', '386'],
  ['i386', '386'],
  ['i686', '386'],
  ['aarch64', 'arm64'],
  ['armv6l', 'arm'],
  ['armv7l', 'arm'],
  ['armv8l', 'arm'],
  ['ppc64', 'ppc64le'],
  ['mips64el', 'mips64le'],
  ['loongarch64', 'loong64'],
]);

/** 64-bit architectures that also run the programs of their 32-bit predecessor. */
const ALSO_RUNS: ReadonlyMap<string, string> = new Map([
  ['amd64', '386'],
  ['arm64', 'arm'],
]);

export const MAX_EMULATED = 64;

const ociName = (arch: string): string => OCI_NAMES.get(arch) ?? arch;

/** Containers are Linux containers on every machine, so `os` is given for images only. */
export const platformOf = (arch: string, os = 'linux'): string => `${os}/${ociName(arch)}`;

/** Whether a machine of `arch` runs images of `platform` without emulation. An image that names no architecture runs anywhere. */
export function canRun(arch: string, platform: string): boolean {
  return [arch, ALSO_RUNS.get(ociName(arch)) ?? arch, ''].some((one) => platformOf(one) === platform);
}

export const VARIANT_PATTERN = '^v\\d{1,2}(\\.\\d{1,2})?$';

export interface Built {
  readonly platform: string;
  readonly variant?: string | undefined;
}

export const describePlatform = ({ platform, variant }: Built): string =>
  variant ? `${platform}/${variant}` : platform;

/** Whether a machine's processor is known to be too old for an image of its own architecture. */
export function lacksVariant(
  { arch, cpuVariant }: { readonly arch: string; readonly cpuVariant?: string | undefined },
  { platform, variant }: Built,
): boolean {
  return platformOf(arch) === platform && Number(cpuVariant?.slice(1)) < Number(variant?.slice(1));
}

/** The first of `images` that is native to `arch`, else the first that it can run. */
export function bestFor<T extends { readonly platform: string }>(images: readonly T[], arch: string): T | undefined {
  const native = platformOf(arch);
  return images.find(({ platform }) => platform === native) ?? images.find(({ platform }) => canRun(arch, platform));
}

/** The platform that an image's configuration names. One that cannot be parsed names none; the engine will refuse it. */
export function platformInConfig(config: string): string {
  try {
    const { architecture, os } = JSON.parse(config) as { architecture?: string; os?: string };
    return platformOf(architecture ?? '', os || 'linux');
  } catch {
    return platformOf('');
  }
}
