package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/race"
)

// These are black-box tests: they use only a mount, a server and a shell.

// callTime is more than any call here may take.
const callTime = 2 * time.Minute * race.TimeFactor

func (s *server) wantObject(key, want string) {
	s.t.Helper()
	if !s.has(key) {
		s.t.Errorf("there is no object %s", key)
	} else if got := string(s.object(key)); got != want {
		s.t.Errorf("the object %s has %d bytes, %.40q; want %d, %.40q", key, len(got), got, len(want), want)
	}
}

// shell runs a script in the mount.
func (m *mount) shell(script string) error {
	m.t.Helper()
	return within(m.t, callTime, script, func() error {
		command := exec.Command("sh", "-ec", script)
		command.Dir = m.dir
		if out, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	})
}

// add writes a text to a file that is opened with these flags, and closes it.
func (m *mount) add(name, text string, flags int, off int64) error {
	m.t.Helper()
	return within(m.t, callTime, "writing to "+name, func() error {
		f, err := os.OpenFile(m.path(name), flags, 0o644)
		if err != nil {
			return err
		}
		if flags&os.O_APPEND != 0 {
			_, err = f.WriteString(text)
		} else {
			_, err = f.WriteAt([]byte(text), off)
		}
		return errors.Join(err, f.Close())
	})
}

// The kernel reads ahead, and with many threads its requests are served in another order.
//
//soak:also filesystems
func TestEveryReadIsTheObject(t *testing.T) {
	const readers = 4
	rounds := sample(25)
	s := startServer(t)
	content := pattern(32 << 20)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, "GOMAXPROCS=32")
	for i := range readers {
		s.put(fmt.Sprint("object-", i), content)
	}
	m.begin()
	read := func(name string) error {
		f, err := os.Open(m.path(name))
		if err != nil {
			return err
		}
		defer f.Close()
		if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
			return err
		}
		got, err := io.ReadAll(f)
		if err != nil || bytes.Equal(got, content) {
			return err
		}
		wrong := 0
		for wrong < min(len(got), len(content)) && got[wrong] == content[wrong] {
			wrong++
		}
		return fmt.Errorf("%d bytes, which are wrong from %d on: % x", len(got), wrong, got[wrong:min(wrong+16, len(got))])
	}
	var all sync.WaitGroup
	for i := range readers {
		all.Go(func() {
			for round := range rounds {
				if err := read(fmt.Sprint("object-", i)); err != nil {
					t.Errorf("round %d: %v", round, err)
					return
				}
			}
		})
	}
	all.Wait()
}

// cutting aborts each response body after a number of bytes.
type cutting struct {
	http.ResponseWriter
	left int
}

func (c *cutting) Write(p []byte) (int, error) {
	c.left -= len(p)
	if c.left < 0 {
		panic(http.ErrAbortHandler)
	}
	return c.ResponseWriter.Write(p)
}

// No connection lasts long.
func TestALargeFileIsReadOverShortConnections(t *testing.T) {
	s := startServer(t)
	content := pattern(20 << 20)
	s.put("large", content)
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		p.ServeHTTP(&cutting{w, 1 << 20}, r)
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	got, err := os.ReadFile(m.path("large"))
	if err != nil || string(got) != string(content) {
		t.Errorf("%d bytes: %v", len(got), err)
	}
	must(t, m.add("large", "x", os.O_APPEND|os.O_WRONLY, 0))
	s.wantObject("large", string(content)+"x")
}

func TestAWriteGoesToTheFileThatHasTheName(t *testing.T) {
	s, m := mountBucket(t)
	must(t, m.shell("mkdir run; echo thesis >run/a; mv run run.old; mkdir run; echo shopping >run/a; echo more >>run.old/a"))
	for name, want := range map[string]string{"run/a": "shopping\n", "run.old/a": "thesis\nmore\n"} {
		m.wantContent(name, want)
		s.wantObject(name, want)
	}
	if err := m.shell("mkdir old; echo x >old/a; mv old new; mv new/a new/b; cat new/b"); err != nil {
		t.Error(err)
	}
	s.wantObject("new/b", "x\n")
	if s.has("old/a") || s.has("new/a") {
		t.Error("what was moved is still there")
	}
}

// As on a local disk: a program goes on writing to the file that it opened, which has no
// name any more.
func TestAFileThatReplacesOneThatIsWrittenStays(t *testing.T) {
	for what, flags := range map[string]int{"truncate": os.O_WRONLY | os.O_CREATE | os.O_TRUNC, "append": os.O_WRONLY | os.O_APPEND, "overwrite": os.O_RDWR} {
		t.Run(what, func(t *testing.T) {
			s, m := mountBucket(t)
			m.write("report", "the report of yesterday")
			m.write("final", "final")
			f, err := os.OpenFile(m.path("report"), flags, 0o644)
			must(t, err)
			defer f.Close()
			_, err = f.WriteString("draft")
			must(t, err)
			must(t, os.Rename(m.path("final"), m.path("report")))
			check := func(when, want string) {
				t.Helper()
				t.Log(when)
				m.wantContent("report", want)
				s.wantObject("report", want)
			}
			check("after the rename", "final")
			_, _ = f.WriteString(", more of the draft") // it may fail
			_ = within(t, callTime, "fsync of the replaced file", f.Sync)
			check("after an fsync of the replaced file", "final")
			_ = within(t, callTime, "close of the replaced file", f.Close)
			check("after its close", "final")
			if err := m.add("report", ", really", os.O_WRONLY|os.O_APPEND, 0); err != nil {
				t.Errorf("appending to the new one: %v", err)
			}
			check("after appending", "final, really")
			if err := m.add("report", "new", os.O_WRONLY|os.O_TRUNC, 0); err != nil {
				t.Errorf("writing the new one: %v", err)
			}
			check("after writing", "new")
			if s.has("final") {
				t.Error("what was renamed is still there")
			}
		})
	}
}

// The same while the server takes its time to store what was written.
func TestAFileThatReplacesOneBeingUploadedStays(t *testing.T) {
	s, m := mountBucket(t)
	m.write("report", "the report of yesterday")
	m.write("final", "final")
	f, err := os.Create(m.path("report"))
	must(t, err)
	_, err = f.WriteString("draft")
	must(t, err)
	awaitUpload := s.hangUploads("&times=1")
	closed, renamed := make(chan error, 1), make(chan error, 1)
	go func() { closed <- f.Close() }()
	awaitUpload()
	go func() { renamed <- os.Rename(m.path("final"), m.path("report")) }()
	select {
	case err := <-renamed:
		renamed <- err
	case <-time.After(time.Second):
	}
	s.clearFaults()
	if err := within(t, callTime, "close", func() error { return <-closed }); err != nil {
		t.Errorf("close: %v", err)
	}
	must(t, within(t, callTime, "rename", func() error { return <-renamed }))
	m.wantContent("report", "final")
	s.wantObject("report", "final")
	if err := m.add("report", ", really", os.O_WRONLY|os.O_APPEND, 0); err != nil {
		t.Errorf("appending to the new one: %v", err)
	}
	s.wantObject("report", "final, really")
}

func TestAWebServerIsNoEmptyBucket(t *testing.T) {
	s := startServer(t)
	for what, respond := range map[string]func(http.ResponseWriter){
		"a page": page,
		"XHTML": func(w http.ResponseWriter) {
			_, _ = io.WriteString(w, `<?xml version="1.0"?><html xmlns="http://www.w3.org/1999/xhtml"><body><p>Welcome</p></body></html>`)
		},
		"nothing": func(http.ResponseWriter) {},
	} {
		t.Run(what, func(t *testing.T) {
			web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { respond(w) }))
			defer web.Close()
			m := launch(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", web.URL)
			var names []os.DirEntry
			if err := within(t, callTime, "the first listing", func() (err error) { names, err = os.ReadDir(m.dir); return err }); err == nil {
				t.Fatalf("it is served as a bucket: %v", names)
			}
			if status := m.wait(callTime); status == 0 || !strings.Contains(m.stderr.String(), "error: ") {
				t.Errorf("exit status %d, stderr %q", status, m.stderr)
			}
		})
	}
}

// A call either fails or has its full effect.
func TestAMaintenancePageDamagesNothing(t *testing.T) {
	for _, methods := range [][]string{{"GET", "HEAD", "PUT", "POST", "DELETE"}, {"GET"}, {"PUT"}, {"HEAD"}, {"DELETE"}} {
		t.Run(strings.Join(methods, " "), func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			log := strings.Repeat("a line of the log\n", 1000)
			for _, key := range []string{"log", "moved", "removed", "folder/log"} {
				s.put(key, []byte(log))
			}
			p, url := startInterceptor(t, s)
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
			p.serveErrorPages(methods...)

			_ = within(t, callTime, "a listing", func() error {
				if names, err := os.ReadDir(m.path("folder")); err == nil && len(names) != 1 {
					t.Errorf("a directory with one file has %v", names)
				}
				return nil
			})
			for _, name := range []string{"log", "folder/log"} {
				_ = within(t, callTime, "a read", func() error {
					if got, err := os.ReadFile(m.path(name)); err == nil && string(got) != log {
						t.Errorf("%s reads as %d bytes, %.40q", name, len(got), got)
					}
					return nil
				})
				err := m.add(name, "line\n", os.O_WRONLY|os.O_APPEND, 0)
				if err == nil || s.has(name) && string(s.object(name)) != log {
					s.wantObject(name, log+"line\n")
				} else {
					s.wantObject(name, log)
				}
			}
			if err := m.add("new", "new", os.O_WRONLY|os.O_CREATE, 0); err == nil {
				s.wantObject("new", "new")
			}
			mkdir := func() error { return os.Mkdir(m.path("made"), 0o755) }
			if err := within(t, callTime, "mkdir", mkdir); err == nil && !s.has("made") {
				t.Error("mkdir returned 0, and there is no directory")
			}
			remove := func() error { return os.Remove(m.path("removed")) }
			if err := within(t, callTime, "unlink", remove); err == nil && s.has("removed") {
				t.Error("unlink returned 0, and the object is there")
			}
			rename := func() error { return os.Rename(m.path("moved"), m.path("elsewhere")) }
			if err := within(t, callTime, "rename", rename); err == nil {
				s.wantObject("elsewhere", log)
				if s.has("moved") {
					t.Error("rename returned 0, and the object is there under its old name, too")
				}
			} else if !s.has("elsewhere") {
				s.wantObject("moved", log)
			}

			// What is still to be stored is stored at the end.
			p.serveErrorPages()
			must(t, m.command.Process.Signal(syscall.SIGTERM))
			m.wait(callTime)
			for _, name := range []string{"log", "folder/log"} {
				if !s.has(name) || string(s.object(name)) != log {
					s.wantObject(name, log+"line\n")
				}
			}
		})
	}
}

// Each file has been listed, and another client has replaced its object since.
func TestAnObjectReplacedByAnotherClientIsDetected(t *testing.T) {
	before := strings.Repeat("before\n", 1000)
	for what, after := range map[string]string{"shorter": "after\n", "longer": strings.Repeat("after\n", 5000)} {
		replaced := func(t *testing.T) (*server, *mount, func()) {
			s := startServer(t)
			s.put("file", []byte(before))
			m := start(t, s, startEndpoint(t, s.Credentials))
			m.wantContent("file", before)
			return s, m, func() { s.put("file", []byte(after)) }
		}
		t.Run(what+" is appended to", func(t *testing.T) {
			s, m, replace := replaced(t)
			replace()
			must(t, m.add("file", "line\n", os.O_WRONLY|os.O_APPEND, 0))
			s.wantObject("file", after+"line\n")
		})
		t.Run(what+" is written to in the middle", func(t *testing.T) {
			s, m, replace := replaced(t)
			replace()
			must(t, m.add("file", "AF", os.O_RDWR, 0))
			s.wantObject("file", "AF"+after[2:])
		})
		t.Run(what+" replaces one that is written to", func(t *testing.T) {
			s, m, replace := replaced(t)
			f, err := os.OpenFile(m.path("file"), os.O_RDWR, 0)
			must(t, err)
			_, err = f.WriteAt([]byte("BE"), 0)
			must(t, err)
			replace()
			_, err = f.WriteAt([]byte("FO"), 2)
			sync := within(t, callTime, "fsync", f.Sync)
			if err := errors.Join(err, sync, within(t, callTime, "close", f.Close)); err == nil {
				t.Error("write, fsync and close returned 0")
			}
			s.wantObject("file", after)
		})
		t.Run(what+" is truncated and rewritten", func(t *testing.T) {
			s, m, replace := replaced(t)
			f, err := os.Create(m.path("file"))
			must(t, err)
			_, err = f.WriteString("whole")
			must(t, err)
			replace()
			must(t, within(t, callTime, "close", f.Close))
			s.wantObject("file", "whole")
		})
	}
}

// The server executes a request after its client has timed out. A new file with the same content must
// survive too.
func TestARemovalThatFailedRemovesNoNewerFile(t *testing.T) {
	for _, text := range []string{"new", "old"} {
		t.Run(text, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			s.put("x", []byte("old\n"))
			p, url := startInterceptor(t, s)
			m := prepare(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
			m.command.Env = append(m.command.Env, shortTimeoutVariable+"=1")
			m.begin()
			m.names("")
			late := p.hold(t, "DELETE", "POST")
			if err := within(t, callTime, "unlink", func() error { return os.Remove(m.path("x")) }); err == nil {
				t.Fatal("unlink returned 0 without a response")
			}
			p.pass()
			must(t, m.add("x", text+"\n", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0))
			late.wake()
			s.wantObject("x", text+"\n")
			m.wantContent("x", text+"\n")
		})
	}
}

// The server has refused to remove a file, and another node renames it.
func TestARemovalThatWasRefusedBringsNothingBack(t *testing.T) {
	s, a, b := nodes(t, "file")
	f := a.openToWrite("file")
	writeAt(t, f, "1", 0)
	s.control("POST", "/fault?kind=unavailable&operation=delete", nil)
	if os.Remove(a.path("file")) == nil {
		t.Error("it is removed")
	}
	s.clearFaults()
	must(t, os.Rename(b.path("file"), b.path("elsewhere")))
	if err := f.Close(); !errors.Is(err, syscall.ESTALE) || s.has("file") {
		t.Errorf("close returned %v, and the file is back: %t", err, s.has("file"))
	}
}

func TestAFailedUploadReplacesNoNewerFile(t *testing.T) {
	for _, there := range []bool{false, true} {
		t.Run(fmt.Sprint("it was there: ", there), func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			if there {
				s.put("y", []byte("oldest"))
			}
			p, url := startInterceptor(t, s)
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
			late := p.hold(t, "PUT", "POST")
			stored := make(chan error, 1)
			go func() { stored <- m.add("y", "old", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0) }()
			<-late.came
			silent := p.hold(t, "GET", "HEAD")
			if err := <-stored; err == nil {
				t.Fatal("close returned 0 without a response")
			}
			p.pass()
			silent.wake()
			await.NoError(t, "storing works again", func() error { return m.shell("echo newer >y") })
			s.wantObject("y", "newer\n")
			late.wake()
			s.wantObject("y", "newer\n")
			m.wantContent("y", "newer\n")
		})
	}
}

func TestAFileThatIsOnlyCreatedIsAnEmptyObject(t *testing.T) {
	s, m := mountBucket(t)
	must(t, m.shell("flock lockfile true"))
	s.wantObject("lockfile", "")
	for name, flags := range map[string]int{"read": os.O_RDONLY, "written": os.O_WRONLY, "both": os.O_RDWR} {
		f, err := os.OpenFile(m.path(name), flags|os.O_CREATE, 0o644)
		must(t, err)
		must(t, f.Sync())
		must(t, f.Close())
		s.wantObject(name, "")
	}
}

func TestADescriptorOfARemovedFileNeverReadsItsSuccessor(t *testing.T) {
	const size = 4 << 20
	for what, flags := range map[string]int{"read": os.O_RDONLY, "written": os.O_RDWR} {
		t.Run(what, func(t *testing.T) {
			s := startServer(t)
			s.put("file", []byte(strings.Repeat("o", size)))
			m := start(t, s, startEndpoint(t, s.Credentials))
			f, err := os.OpenFile(m.path("file"), flags, 0)
			must(t, err)
			defer f.Close()
			must(t, readAt(f, []byte("oooo"), 0))
			must(t, os.Remove(m.path("file")))
			m.write("file", strings.Repeat("n", size))
			must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
			for off := int64(0); off < size; off += size / 8 {
				got := make([]byte, 4096)
				if n, err := f.ReadAt(got, off); err == nil && strings.Trim(string(got[:n]), "o") != "" {
					t.Fatalf("at %d it reads %.10q", off, got)
				}
			}
		})
	}
}

// A program saves its state as a new file that it renames, and another one has just opened the old one.
func TestASmallFileThatIsReplacedIsReadToItsEnd(t *testing.T) {
	s := startServer(t)
	content := pattern(12 << 10)
	s.put("state", content)
	m := start(t, s, startEndpoint(t, s.Credentials))
	open := func() *os.File {
		f, err := os.Open(m.path("state"))
		must(t, err)
		t.Cleanup(func() { _ = f.Close() })
		must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM))
		must(t, readAt(f, content[:100], 0)) // the kernel has no more of it
		return f
	}
	open()
	f := open()
	m.write("new", "new")
	must(t, os.Rename(m.path("new"), m.path("state")))
	must(t, readAt(f, content, 0))
}

func TestAWriteThroughAMappingAppendsNothing(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("0123456789"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	f, err := os.OpenFile(m.path("file"), os.O_RDWR|os.O_APPEND, 0)
	must(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, 10, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	copy(mapped[3:], "XYZ")
	must(t, unix.Msync(mapped, unix.MS_SYNC))
	must(t, unix.Munmap(mapped))
	must(t, f.Close())
	s.wantObject("file", "012XYZ6789")
	m.wantContent("file", "012XYZ6789")
}

func TestARenameThatFailedChangesNoName(t *testing.T) {
	s := startServer(t)
	s.put("a", []byte("old"))
	p, url := startInterceptor(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	p.serveErrorPages("DELETE")
	if err := os.Rename(m.path("a"), m.path("b")); err == nil {
		t.Fatal("it returned 0, and the old name is there")
	}
	p.serveErrorPages()
	must(t, m.add("a", "new", os.O_WRONLY|os.O_TRUNC, 0))
	s.wantObject("a", "new")
	s.wantObject("b", "old") // the server had copied it
	m.wantContent("a", "new")
	m.wantContent("b", "old")
}

// cat reads from the kernel's memory until it asks for the size.
func TestAFailedTruncateChangesNothing(t *testing.T) {
	s := startServer(t)
	long := bytes.Repeat([]byte("thesis.\n"), 180_000)
	s.put("file", long)
	p, url := startInterceptor(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	must(t, m.shell("cat file >/dev/null"))
	p.serveErrorPages("PUT", "POST")
	if err := os.Truncate(m.path("file"), 700_000); err == nil {
		t.Fatal("it returned 0, and the server has the old one")
	}
	p.serveErrorPages()
	got, err := exec.Command("cat", m.path("file")).Output()
	if err != nil || !bytes.Equal(got, long) {
		t.Errorf("it has %d bytes of %d: %v", len(got), len(long), err)
	}
	must(t, os.Truncate(m.path("file"), 700_000))
	s.wantObject("file", string(long[:700_000]))
	must(t, os.Truncate(m.path("file"), 700_004))
	s.wantObject("file", string(long[:700_000])+"\x00\x00\x00\x00")
	m.wantContent("file", string(long[:700_000])+"\x00\x00\x00\x00")
}

// Common programs, run as the owner of the files.
func TestEverydayPrograms(t *testing.T) {
	s := startServer(t)
	m := start(t, s, startEndpoint(t, s.Credentials))
	home := t.TempDir()
	must(t, os.Chmod(home, 0o777))
	for _, dir := range []string{m.dir, home} {
		for parent := filepath.Dir(dir); parent != filepath.Clean(os.TempDir()); parent = filepath.Dir(parent) {
			must(t, os.Chmod(parent, 0o755))
		}
	}
	for _, script := range []string{
		"git init -q thesis && cd thesis && echo once >a && git add a && git -c user.name=a -c user.email=a@b commit -qm a",
		"git clone -q thesis copy && git -C copy fsck && git -C copy status --porcelain",
		"cp -a thesis/.git saved && diff -r thesis/.git saved",
		"tar cf saved.tar saved && rm -r saved && tar xf saved.tar && diff -r thesis/.git saved",
		"mv copy moved && cat moved/a && ! ls copy",
		"sed -i s/once/twice/ moved/a && grep twice moved/a",
	} {
		command := exec.Command("sh", "-ec", script)
		command.Dir = m.dir
		command.Env = append(os.Environ(), "HOME="+home)
		command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner, Gid: group}}
		if out, err := command.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
	}
	s.wantObject("moved/a", "twice\n")
}
