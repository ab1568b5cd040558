// Package view reads the files of stored layers without mounting them. It needs only their chunks, and works on every
// system.
//
// [Open] returns a [View], which looks up and lists single paths with the permissions of the mount's owner. [Compare]
// pairs the nodes of two views. [Export] and [ExportSince] write changes as a tar, and [Extract] writes all files. A
// tenant chooses the names and the content, so those three omit what could harm the user who unpacks them.
//
// ErrDamaged and ErrTooLarge are defined in package layer, whose tests cover this package.
package view
