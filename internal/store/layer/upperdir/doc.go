// Package upperdir saves the upper directory of an overlay as a tree of chunks, and restores it. It runs as root on
// Linux.
//
// [Save] stores the directory, and [Changes] estimates how much a save would read. [Restore] makes a directory equal to a
// tree, from nothing or from what it has. Both record the state of the inodes in an index, so that the next save reads
// only changed files, and the next restore writes only those that differ. With a scan of the inodes, both skip the
// directories in which nothing has changed.
//
// A tenant controls the files, so the package opens everything relative to a descriptor, and follows no symlinks. It
// never accesses the overlay mount itself: while the upper filesystem is frozen, blocked writers hold the overlay's inode
// locks. The overlay must be mounted with metacopy=off, index=off and without userxattr, and its upper filesystem with
// nodev.
//
// ErrDamaged and ErrTooLarge are defined in package layer, whose tests cover this package.
package upperdir
