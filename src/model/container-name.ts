interface Attached {
  readonly stack?: string;
  readonly networks?: readonly (string | { readonly aliases?: readonly string[] })[];
}

/** A Compose service's `container_name` is stored only as an alias on each of its networks. Takes a spec or a document. */
export const hasContainerName = ({ stack, networks = [] }: Attached, name: string): boolean =>
  stack !== undefined &&
  networks.length > 0 &&
  networks.every((network) => typeof network !== 'string' && network.aliases?.includes(name));
