package cmdline

import "runtime/debug"

// Version returns the main module's version: a tag, a pseudo-version, or "unknown".
func Version() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "unknown"
}
