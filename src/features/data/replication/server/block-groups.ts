import { BYTES_PER_INODE, MAX_VOLUME_BYTES } from '#model/task-replication.ts';
import { BLOCK_BYTES } from '../core/messages.ts';

// Converts between a volume's size and the number of blocks of its ext4 file system.
//
// ext4 divides its blocks into groups, and each group has a table of inodes. By default, that table takes 1/64 of the group, and a
// volume's size includes that much. New volumes have more inodes. The extra blocks of their tables are added to the size, so that a size
// holds the same data in a volume of any release. They cost no disk space until they are used, because the image is sparse.

export const INODE_BYTES = 256;
/** A group's bitmap fills one block, and has one bit for each block of the group. */
const GROUP_BLOCKS = 8 * BLOCK_BYTES;
const DEFAULT_TABLE_BLOCKS = GROUP_BLOCKS / 64;
/**
 * Beside its inode table, a group needs bitmaps, a few free blocks, and a backup of the superblock and of all groups' descriptors.
 * That backup grows with the number of groups. These are upper bounds on the sum.
 */
const OVERHEAD_BLOCKS = { perGroup: 64, most: 2112 };
const MAX_BLOCKS = MAX_VOLUME_BYTES / BLOCK_BYTES;

/**
 * The inodes of each group of a new volume. A volume that is smaller than one group gets as many, because the groups that a resize adds
 * have the same number as the first.
 */
export const GROUP_INODES = (GROUP_BLOCKS * BLOCK_BYTES) / BYTES_PER_INODE;

export const groupsOf = (blocks: number): number => Math.ceil(blocks / GROUP_BLOCKS);

/** The blocks by which a group's inode table is larger than the default one. */
const extraTableBlocks = (groupInodes: number): number =>
  Math.max(0, (groupInodes * INODE_BYTES) / BLOCK_BYTES - DEFAULT_TABLE_BLOCKS);

/** e2fsprogs drops a last group that is too small for its metadata, and mke2fs would then make the other groups smaller. */
const smallestLastGroup = (groups: number): number =>
  DEFAULT_TABLE_BLOCKS + Math.min(OVERHEAD_BLOCKS.most, OVERHEAD_BLOCKS.perGroup * groups);

/** The number of blocks to ask mke2fs or resize2fs for. */
export function blocksFor(sizeBytes: number, groupInodes: number): number {
  const sizeBlocks = Math.floor(sizeBytes / BLOCK_BYTES);
  const extraBlocks = extraTableBlocks(groupInodes);
  const sizeBlocksPerGroup = GROUP_BLOCKS - extraBlocks;
  const wholeGroups = Math.floor(sizeBlocks / sizeBlocksPerGroup);
  const remainder = sizeBlocks % sizeBlocksPerGroup;
  const lastGroupBlocks = remainder === 0 ? 0 : extraBlocks + Math.max(remainder, smallestLastGroup(wholeGroups + 1));
  return Math.min(MAX_BLOCKS, wholeGroups * GROUP_BLOCKS + lastGroupBlocks);
}

/** The size of a volume whose file system has this many blocks. */
export function sizeBytesOf(blocks: number, groupInodes: number): number {
  // A file system that fills the device cannot grow, so it counts as having the largest size.
  if (blocks === MAX_BLOCKS) return MAX_VOLUME_BYTES;
  return (blocks - groupsOf(blocks) * extraTableBlocks(groupInodes)) * BLOCK_BYTES;
}
