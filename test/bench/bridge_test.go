package bench

import "fmt"

func (r *report) bridge(m map[string]measured) {
	r.say(`
## A folder of a laptop

The laptop, the relay and the sandbox are on the same cores; what they say takes 0 or 40 ms there and back. Each task was done
three times in a row, in turns with sshfs on the same folder. Seconds for all three; in brackets, how many times as fast as sshfs.
sshfs believes for 20 seconds what it has seen once, so it is fast when it is asked again, also where that has changed.

- *read*, *write*: a file of 32 MiB.
- *find*: 1,000 files in 20 folders, by their size.
- *status*: %[1]sgit status%[1]s twice, of 100 files.
- *read small*: %[1]star%[1]s of 100 files. *write small*: 50 files made and removed.
`, "`")
	r.table("There and back", "read", "write", "find", "status", "read small", "write small")
	for _, distance := range []string{"0ms", "40ms"} {
		cells := []any{distance}
		for _, job := range []string{"read", "write", "find", "status", "read-small", "write-small"} {
			v := m[distance+"/"+job]
			cells = append(cells, fmt.Sprintf("%.2f (%.1f)", v["s"], v["speed/sshfs"]))
		}
		r.row(cells...)
	}
}
