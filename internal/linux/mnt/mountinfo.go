package mnt

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
)

// maxLine is the length beyond which the long fields of a line are shortened. That is enough for a root
// and a mount point far longer than PATH_MAX.
//
// Failing on long lines would allow a denial of service: in a user namespace, any user can mount an
// overlay of hundreds of directories whose options take 300 KiB (observed on Linux 6.18), which
// would make that process's mount table unreadable. A tenant that renames the parents of a mount's root
// or mount point can do the same to the node's table.
const maxLine = 1 << 20

var errFormat = errors.New("malformed mountinfo line")

// ParseMountinfo parses a mount table in the format of proc_pid_mountinfo(5). One malformed line
// fails the whole call, because an incomplete table cannot show that a mount is absent.
func ParseMountinfo(r io.Reader) ([]Mount, error) {
	lines := bufio.NewReaderSize(r, 64<<10)
	var mounts []Mount
	for n := 1; ; n++ {
		line, err := readLine(lines)
		if errors.Is(err, io.EOF) {
			return mounts, nil
		}
		if err != nil {
			return nil, fmt.Errorf("reading mountinfo: %w", err)
		}
		m, err := parseMount(line)
		if err != nil {
			return nil, fmt.Errorf("mountinfo line %d: %w: %.200q", n, err, line)
		}
		mounts = append(mounts, m)
	}
}

// ReadMountinfo reads and parses a file in the format of proc_pid_mountinfo(5).
func ReadMountinfo(path string) ([]Mount, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseMountinfo(f)
}

// readLine reads one line. Beyond maxLine it drops the parts that lie within one field, so the line keeps its
// number of fields. It never returns a line together with io.EOF.
func readLine(r *bufio.Reader) (string, error) {
	var line []byte
	for {
		part, err := r.ReadSlice('\n')
		if len(line) < maxLine || bytes.ContainsAny(part, " \n") {
			line = append(line, part...)
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			continue
		}
		isUnterminated := errors.Is(err, io.EOF) && len(line) > 0
		if err != nil && !isUnterminated {
			return "", err
		}
		return strings.TrimSuffix(string(line), "\n"), nil
	}
}

// parseMount parses a line such as
//
//	36 35 98:0 /root /point rw,noatime shared:1 master:2 - ext4 /dev/sda1 rw
//
// Any number of optional fields may precede the dash. The source may be empty or itself a dash.
func parseMount(line string) (Mount, error) {
	fields := strings.Split(line, " ")
	if len(fields) < 10 {
		return Mount{}, errFormat
	}
	const firstOptional = 6
	dash := firstOptional
	for dash < len(fields) && fields[dash] != "-" {
		dash++
	}
	major, minor, ok := strings.Cut(fields[2], ":")
	if !ok || dash+2 >= len(fields) {
		return Mount{}, errFormat
	}
	optional := fields[firstOptional:dash]
	m := Mount{
		Root:   unescape(fields[3]),
		Point:  unescape(fields[4]),
		Flags:  ParseFlags(fields[5]),
		Peer:   optionalField(optional, "shared:"),
		Master: optionalField(optional, "master:"),
		FSType: unescape(fields[dash+1]),
		Source: unescape(fields[dash+2]),
	}
	var errs [4]error
	m.ID, errs[0] = strconv.Atoi(fields[0])
	m.Parent, errs[1] = strconv.Atoi(fields[1])
	m.Dev.Major, errs[2] = parseUint32(major)
	m.Dev.Minor, errs[3] = parseUint32(minor)
	if err := errors.Join(errs[:]...); err != nil {
		return Mount{}, fmt.Errorf("%w: %w", errFormat, err)
	}
	return m, nil
}

func parseUint32(s string) (uint32, error) {
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err
}

// optionalField returns the peer group in an optional field such as "shared:12", or 0 if no field
// has the tag.
func optionalField(fields []string, tag string) int {
	for _, f := range fields {
		if v, ok := strings.CutPrefix(f, tag); ok {
			n, err := strconv.Atoi(v)
			if err == nil {
				return n
			}
		}
	}
	return 0
}

// unescape decodes the three-digit octal escapes that the kernel writes for spaces, tabs, newlines
// and backslashes. All other bytes are unchanged.
func unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var b strings.Builder
	for len(s) > 0 {
		if s[0] == '\\' && len(s) >= 4 {
			if n, err := strconv.ParseUint(s[1:4], 8, 8); err == nil {
				b.WriteByte(byte(n))
				s = s[4:]
				continue
			}
		}
		b.WriteByte(s[0])
		s = s[1:]
	}
	return b.String()
}
