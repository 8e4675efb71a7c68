import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { currentPins, pinnedReference } from '#model/image-pin.ts';
import { ANY_IMAGE } from '#model/image-reference.ts';
import type { TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';

export interface SoleImage {
  readonly image: string;
  readonly node: NodeId;
  readonly tasks: string[];
}

/** The pinned images of `tasks` that exactly one of `machines` has, and that no other can pull from a registry. */
export function soleImages(tasks: Iterable<TaskRecord>, machines: readonly NodeFacts[]): SoleImage[] {
  const holders = new Map<string, NodeId[]>();
  for (const { nodeId, images } of machines)
    for (const image of images) holders.set(image, [...(holders.get(image)?.slice(0, 1) ?? []), nodeId]);
  const found = new Map<string, SoleImage>();
  for (const { spec } of tasks)
    for (const pin of isInTestStack(spec) ? [] : currentPins(spec)) {
      const reference = pinnedReference(spec.image, pin);
      const [node, second] = holders.get(reference) ?? [];
      if (node === undefined || second !== undefined) continue;
      if (pin.repoDigest !== undefined && holders.get(ANY_IMAGE)?.some((other) => other !== node)) continue;
      const sole = found.get(reference) ?? { image: spec.image, node, tasks: [] };
      sole.tasks.push(spec.name);
      found.set(reference, sole);
    }
  return [...found.values()];
}
