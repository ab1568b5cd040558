package main

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

//soak:also filesystems
func TestThrottlingDelaysEveryOperationButFailsNone(t *testing.T) {
	s, f := startFakeS3(t)
	for _, key := range []string{"read", "a/appended", "b/removed", "c/renamed", "d/listed", "e/moved/file"} {
		f.put(key, []byte("work"), "")
	}
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, fullBackoffVariable+"=1")
	m.begin()
	must(t, m.shell("ls -R"))
	began, random := time.Now(), sharedRand(t)
	var throttle http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if time.Since(began) < 8*time.Second || random.IntN(5) == 0 {
			f.slowDown(w, r)
		} else {
			f.serve(w, r)
		}
	}
	f.fault.Store(&throttle)
	var calls errgroup.Group
	for _, script := range []string{"cat read", "echo more | dd of=a/appended oflag=append conv=notrunc", "rm b/removed", "mv c/renamed c/new", "ls d", "mv e/moved e/new", "mkdir new", "head -c 20M /dev/zero | dd of=large bs=1M", "stat -f ."} {
		calls.Go(func() error { return m.shell(script) })
	}
	must(t, calls.Wait())
	f.want(t, "a/appended", []byte("workmore\n"))
	f.want(t, "large", make([]byte, 20<<20))
	for i := range sample(1000) {
		m.write(fmt.Sprint(i), "x")
	}
}
