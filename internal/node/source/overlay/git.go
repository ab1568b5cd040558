package overlay

import (
	"time"

	"golang.org/x/sys/unix"
)

// awaitNextSecond waits until the second has passed in which a layer was moved into its cache. If an edit keeps a
// file's size and mtime, git notices it only by the ctime, and compares that in whole seconds.
func awaitNextSecond(layers ...string) {
	const tick = 20 * time.Millisecond // the clock of file times lags by less
	for _, dir := range layers {
		var st unix.Stat_t
		if unix.Stat(dir, &st) == nil {
			time.Sleep(min(time.Until(time.Unix(st.Ctim.Sec+1, 0)), time.Second) + tick)
		}
	}
}
