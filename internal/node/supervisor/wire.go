package supervisor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

const (
	// maxMessage is the maximum packet size in bytes. A packet must fit in the sender's socket
	// buffer, which is 208 KiB by default.
	maxMessage = 128 << 10
	// maxRights is the kernel's limit of file descriptors per packet (SCM_MAX_FD). The receive
	// buffer holds that many, so that unexpected ones can be closed.
	maxRights = 253
)

// The operations.
const (
	opInfo     = "info"
	opList     = "list"
	opStart    = "start"
	opPidfd    = "pidfd"
	opChild    = "child"
	opStop     = "stop"
	opForget   = "forget"
	opListener = "listener"
)

// request is what a client sends. Fields are only ever added.
type request struct {
	Protocol int           `json:"protocol"`
	Op       string        `json:"op"`
	ID       string        `json:"id,omitempty"`                // pidfd, child, stop, forget
	Grace    int64         `json:"graceMilliseconds,omitempty"` // stop
	Start    *startRequest `json:"start,omitempty"`             // start
}

// startRequest is the wire form of Start. It uses byte slices, because JSON would alter strings
// that are not UTF-8. The packet carries the program's file descriptor, followed by Files more.
type startRequest struct {
	Use       string   `json:"use"`
	Note      []byte   `json:"note,omitempty"`
	Args      [][]byte `json:"args"`
	Env       [][]byte `json:"env,omitempty"`
	UID       int      `json:"uid"`
	GID       int      `json:"gid"`
	Memory    int64    `json:"memory,omitempty"`
	CacheName string   `json:"cacheName,omitempty"`
	KeepCache bool     `json:"keepCache,omitempty"`
	Files     int      `json:"files"`
}

// response is what the supervisor sends. For start, pidfd and listener, the packet carries one file
// descriptor.
type response struct {
	Info
	Failure  *failure `json:"failure,omitempty"`
	Children []Child  `json:"children,omitempty"`
	More     bool     `json:"more,omitempty"` // the list continues in the next packet
}

// failure is the wire form of an error.
type failure struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

// Failure codes. asError maps them to the client's errors.
const (
	codeUnknownChild = "unknown-child"
	codeExited       = "exited"
	codeShuttingDown = "shutting-down"
	codeRefused      = "refused"
	codeFailed       = "failed"
)

func (f *failure) Error() string { return f.Message }

func refuse(format string, args ...any) *failure {
	return &failure{codeRefused, fmt.Sprintf(format, args...)}
}

// asError converts f to the error that Client returns.
func (f *failure) asError() error {
	switch f.Code {
	case codeUnknownChild:
		return ErrUnknownChild
	case codeExited:
		return ErrExited
	case codeShuttingDown:
		return fmt.Errorf("%w: %s", ErrUnavailable, f.Message)
	}
	return &RemoteError{f.Message}
}

// decode parses and validates an untrusted request that arrived with the given number of file
// descriptors.
func decode(b []byte, descriptors int) (*request, *failure) {
	var r request
	if err := json.Unmarshal(b, &r); err != nil {
		// Drop the error, because it may quote secrets from the request.
		return nil, refuse("the request is malformed")
	}
	if r.Protocol < 1 {
		return nil, refuse("the request has no protocol version")
	}
	want := 0
	switch r.Op {
	case opStart:
		if r.Start == nil {
			return nil, refuse("nothing to start")
		}
		if err := r.Start.check(); err != nil {
			return nil, err
		}
		want = 1 + r.Start.Files
	case opPidfd, opChild, opStop, opForget:
		if r.ID == "" {
			return nil, refuse("the request has no child ID")
		}
	case opInfo, opList, opListener:
	default:
		return nil, refuse("unknown operation %.40q: this supervisor speaks protocol %d", r.Op, Protocol)
	}
	if descriptors != want {
		return nil, refuse("got %d file descriptors, want %d", descriptors, want)
	}
	return &r, nil
}

// cacheName matches one path segment without shell metacharacters or a leading dot or dash.
var cacheName = regexp.MustCompile(`\A[A-Za-z0-9_][A-Za-z0-9._-]{0,126}\z`)

// check validates the request. Its messages never include the environment or the note.
func (req *startRequest) check() *failure {
	size := 0
	for _, list := range [][][]byte{req.Args, req.Env} {
		for _, s := range list {
			size += len(s) + 8 // the kernel also counts a pointer per string
			if strings.IndexByte(string(s), 0) >= 0 {
				return refuse("an argument or environment variable contains a NUL")
			}
		}
	}
	// -1 and its unsigned spelling mean "unchanged" to setresuid. All other IDs are allowed, because the user
	// namespaces of Pods may use any of them.
	const maxID = min(1<<32-2, math.MaxInt)
	isUnprivileged := func(id int) bool { return id > 0 && id <= maxID }
	switch {
	case len(req.Args) == 0:
		return refuse("Args[0], the name, is missing")
	case size > maxStrings:
		return refuse("arguments and environment have %d bytes, %d are allowed", size, maxStrings)
	case len(req.Note) > MaxNote:
		return refuse("the note has %d bytes, %d are allowed", len(req.Note), MaxNote)
	case len(req.Use) > MaxUse || !oneLine(req.Use):
		return refuse("the use is not one line of at most %d bytes", MaxUse)
	case !isUnprivileged(req.UID) || !isUnprivileged(req.GID):
		return refuse("a child must not be root: user %d and group %d must be from 1 to %d", req.UID, req.GID, maxID)
	case req.Memory < 0:
		return refuse("the memory limit is negative")
	case req.Files < 0 || req.Files > MaxFiles:
		return refuse("%d files, at most %d are allowed", req.Files, MaxFiles)
	case req.CacheName != "" && !cacheName.MatchString(req.CacheName):
		return refuse("the cache name must consist of letters, digits, dots, dashes and underscores")
	case req.KeepCache && req.CacheName == "":
		return refuse("a cache to keep needs a name")
	}
	return nil
}

func oneLine(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// send writes one packet. The caller keeps ownership of the descriptors.
func send(c *net.UnixConn, v any, descriptors ...int) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(b) > maxMessage {
		return fmt.Errorf("a message of %d bytes, %d are allowed", len(b), maxMessage)
	}
	var rights []byte
	if len(descriptors) > 0 {
		rights = unix.UnixRights(descriptors...)
	}
	_, _, err = c.WriteMsgUnix(b, rights, nil)
	return err
}

var errTruncated = refuse("the message or its file descriptors were truncated")

// receive reads one packet. The caller must close the returned files, even on error.
func receive(c *net.UnixConn) (b []byte, files receivedFiles, err error) {
	b = make([]byte, maxMessage)
	oob := make([]byte, unix.CmsgSpace(4*maxRights))
	n, oobn, flags, _, err := c.ReadMsgUnix(b, oob)
	if errors.Is(err, io.EOF) && oobn == 0 {
		// The kernel checks for a packet first and for a closed peer second. If the peer sends and
		// closes in between, the read reports EOF although a packet is queued, so retry once.
		n, oobn, flags, _, err = c.ReadMsgUnix(b, oob)
	}
	// An empty packet reads as EOF, but may still carry file descriptors.
	messages, parseErr := unix.ParseSocketControlMessage(oob[:max(oobn, 0)])
	for i := range messages {
		fds, _ := unix.ParseUnixRights(&messages[i])
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "received"))
		}
	}
	switch {
	case err != nil || parseErr != nil:
		err = errors.Join(err, parseErr)
	case n == 0:
		err = io.EOF
	case flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0:
		err = errTruncated
	}
	return b[:max(n, 0)], files, err
}

// receivedFiles are the file descriptors that arrived with a packet.
type receivedFiles []*os.File

func (r receivedFiles) close() {
	for _, f := range r {
		f.Close()
	}
}

// chunks splits children into parts that each fit in a packet.
func chunks(children []Child) (parts [][]Child) {
	size := 0
	for _, c := range children {
		b, err := json.Marshal(c)
		if err != nil {
			continue // marshaling a Child cannot fail
		}
		if len(parts) == 0 || size+len(b) > maxMessage-maxResponseOverhead {
			parts = append(parts, nil)
			size = 0
		}
		size += len(b) + 1
		parts[len(parts)-1] = append(parts[len(parts)-1], c)
	}
	if parts == nil {
		parts = [][]Child{nil}
	}
	return parts
}

// maxResponseOverhead is an upper limit on the size of a response without its children.
const maxResponseOverhead = 16 << 10

// peerUID returns the UID at the other end of c.
func peerUID(c *net.UnixConn) (uid uint32, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var cred *unix.Ucred
	controlErr := raw.Control(func(fd uintptr) {
		cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(controlErr, err); err != nil {
		return 0, err
	}
	return cred.Uid, nil
}

func asBytes(list []string) [][]byte {
	all := make([][]byte, len(list))
	for i, s := range list {
		all[i] = []byte(s)
	}
	return all
}

func asStrings(list [][]byte) []string {
	all := make([]string, len(list))
	for i, b := range list {
		all[i] = string(b)
	}
	return all
}
