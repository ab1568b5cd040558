package proxy

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// serveWith returns a client whose first request on each connection gets what respond sends.
func serveWith(t *testing.T, respond func(net.Conn)) Client {
	c := newClient(t)
	c.Timeout = 200 * time.Millisecond // a broken connection is retried for that long
	listener, err := Listen(c.Socket)
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			if readHeader(conn, &request{}) == nil {
				respond(conn)
			}
			_ = conn.Close()
		}
	}()
	return c
}

func sends(r response, payload string) func(net.Conn) {
	return func(conn net.Conn) { _ = writeFrame(conn, r, []byte(payload)) }
}

func TestAReadAcceptsOnlyACompleteResponse(t *testing.T) {
	t.Parallel()
	for name, respond := range map[string]func(net.Conn){
		"nothing":              func(net.Conn) {},
		"a huge header":        func(conn net.Conn) { _, _ = conn.Write([]byte("HTTP/1.1 404 Not Found\r\n\r\n")) },
		"no result":            sends(response{Size: 4}, "1234"),
		"a truncated payload":  sends(response{Result: ResultOK, Size: 4}, "12"),
		"a truncated last one": sends(response{Result: ResultOK, Size: 3, EOF: true}, ""),
		"too little":           sends(response{Result: ResultOK, Size: 2}, "12"),
		"too much":             sends(response{Result: ResultOK, Size: 5, EOF: true}, "12345"),
		"a negative size":      sends(response{Result: ResultOK, Size: -1, EOF: true}, ""),
		"a gap":                sends(response{Result: ResultOK, At: 2, Size: 2}, "34"),
		"a negative position":  sends(response{Result: ResultOK, At: -1, Size: 5}, "01234"),
		"parts without an end": sends(response{Result: ResultOK, Size: 4, More: true}, "1234"),
		"another call's error": sends(response{Result: ResultExists}, ""),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := serveWith(t, respond).ReadAt(t.Context(), "file", make([]byte, 4), 0)
			expectPlainError(t, "reading", err)
		})
	}
}

func TestAListingAcceptsOnlyValidAndCompleteResponses(t *testing.T) {
	t.Parallel()
	lists := func(e storage.Entry) func(net.Conn) {
		return sends(response{Result: ResultOK, Entries: []storage.Entry{e}}, "")
	}
	for name, respond := range map[string]func(net.Conn){
		"the parent":        lists(storage.Entry{Name: "..", IsDir: true}),
		"a path":            lists(storage.Entry{Name: "a/../../b"}),
		"no name":           lists(storage.Entry{}),
		"a negative size":   lists(storage.Entry{Name: "a", Size: -1}),
		"half of a listing": sends(response{Result: ResultOK, Entries: []storage.Entry{{Name: "a"}}, More: true}, ""),
		"a missing file":    sends(response{Result: ResultNotFound}, ""),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := serveWith(t, respond)
			_, err := c.List(t.Context(), "dir")
			expectPlainError(t, "listing", err)
			_, err = c.ListAll(t.Context(), "dir")
			expectPlainError(t, "listing all", err)
		})
	}
}

func TestListPrefixRefusesOtherNames(t *testing.T) {
	t.Parallel()
	c := serveWith(t, sends(response{Result: ResultOK, Entries: []storage.Entry{{Name: "other"}}}, ""))
	_, err := c.ListPrefix(t.Context(), "dir", "a")
	expectPlainError(t, "listing", err)
}

func TestAnEndlessListingEnds(t *testing.T) {
	t.Parallel()
	page := response{Result: ResultOK, More: true, Entries: slices.Repeat([]storage.Entry{{Name: strings.Repeat("a", maxName)}}, 200)}
	c := serveWith(t, func(conn net.Conn) {
		for err := error(nil); err == nil; {
			err = writeFrame(conn, page, nil)
		}
	})
	c.Timeout = time.Minute
	if _, err := c.List(t.Context(), "dir"); err == nil || !strings.Contains(err.Error(), "too many") {
		t.Errorf("got %v", err)
	}
}

func TestAnErrorIsOneBoundedLineWithAKnownCode(t *testing.T) {
	t.Parallel()
	c := serveWith(t, sends(response{Result: ResultRefused, Code: "INVENTED", Message: strings.Repeat("a\n\x1b", maxMessage)}, ""))
	c.Timeout = time.Minute
	err := c.Delete(t.Context(), "file")
	if _, isRefusal := errors.AsType[*grant.Refusal](err); isRefusal || err.Error() != strings.Repeat("a  ", maxMessage)[:maxMessage] {
		t.Errorf("got %q", err)
	}
}

func TestASymlinkDoesNotLeadToAnotherSocket(t *testing.T) {
	t.Parallel()
	c := newClient(t)
	c.Timeout = time.Millisecond
	other := serve(t, &storagetest.Memory{})
	must(t, os.Symlink(other.Socket, c.Socket))
	if err := c.Delete(t.Context(), "file"); !errors.Is(err, errDisconnected) {
		t.Errorf("got %v", err)
	}
}

// socketVariable makes the test binary act as the other user of TestAnotherUserIsRefusedEvenIfItCanOpenTheSocket.
const socketVariable = "PROXY_TEST_SOCKET"

func TestAnotherUserIsRefusedEvenIfItCanOpenTheSocket(t *testing.T) {
	t.Parallel()
	if socket := os.Getenv(socketVariable); socket != "" {
		must(t, syscall.Setuid(61000))
		s, err := Client{Socket: socket, Timeout: time.Minute}.open(t.Context())
		must(t, err)
		_, err = s.exchange(request{Op: OpDelete, Name: "file"}, nil, 0)
		if !errors.Is(err, errDisconnected) {
			t.Fatalf("got %v", err)
		}
		return
	}
	memory := &storagetest.Memory{}
	memory.Set("file", nil)
	c := serve(t, memory)
	must(t, os.Chmod(c.Socket, 0o666))
	must(t, os.Chmod(filepath.Dir(c.Socket), 0o755))
	other := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	other.Dir = filepath.Dir(c.Socket)
	other.Env = append(os.Environ(), socketVariable+"="+filepath.Base(c.Socket))
	if out, err := other.CombinedOutput(); err != nil || len(memory.Files()) != 1 {
		t.Errorf("%v: %s", err, out)
	}
}
