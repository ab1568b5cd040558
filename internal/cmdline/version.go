package cmdline

import "runtime/debug"

// version is set by the linker in tools/release, which also names builds that have no tag.
var version string

// Version returns the release's version, or else the main module's: a tag, a pseudo-version, or "unknown".
func Version() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "unknown"
}
