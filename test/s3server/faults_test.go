package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
)

const name = "folder/file"

func remove(t *testing.T, c *s3.Client, key string) error {
	bucket := "data"
	_, err := c.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: &bucket, Key: &key})
	return err
}

func (s *server) has(key string) bool {
	_, err := os.Stat(filepath.Join(s.dir, "data", key))
	return err == nil
}

func (s *server) stats() (counts map[string]int) {
	s.t.Helper()
	s.control("GET", "/stats", &counts)
	return counts
}

// waitUntil replaces test/await, which this module cannot import: it needs other versions of the AWS SDK than the main
// module.
func waitUntil(t *testing.T, what string, holds func() bool) {
	t.Helper()
	const timeout = 2 * time.Minute
	deadline := time.Now().Add(timeout)
	for tick := time.Tick(10 * time.Millisecond); !holds(); {
		if now := <-tick; now.After(deadline) {
			t.Fatalf("%s: not within %s", what, timeout)
		}
	}
}

func TestACutResponseEndsEarly(t *testing.T) {
	for _, args := range [][]string{nil, {"--tls"}} {
		s := start(t, args...)
		c := s.client(s.Credentials)
		content := strings.Repeat("0123456789", 100_000)
		if err := put(t, c, "data", name, content); err != nil {
			t.Fatal(err)
		}
		s.control("POST", "/fault?kind=cut&operation=get&times=1", nil)
		got, err := get(t, c, "data", name)
		if !errors.Is(err, io.ErrUnexpectedEOF) || !strings.HasPrefix(content, got) || len(got) == len(content) {
			t.Errorf("%v: got %d bytes, %v", args, len(got), err)
		}
		if got, err := get(t, c, "data", name); err != nil || got != content {
			t.Errorf("%v: a fault of one time: %d bytes, %v", args, len(got), err)
		}
	}
}

func TestASlowResponseArrivesCompletely(t *testing.T) {
	s := start(t)
	c := s.client(s.Credentials)
	content := strings.Repeat("0123456789", 50_000)
	if err := put(t, c, "data", name, content); err != nil {
		t.Fatal(err)
	}
	s.control("POST", "/fault?kind=slow", nil)
	began := time.Now()
	got, err := get(t, c, "data", name)
	if err != nil || got != content {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
	if took := time.Since(began); took < 400*time.Millisecond {
		t.Errorf("500 kB took %s", took)
	}
}

func TestARequestThatGetsTheMaintenancePageIsNotExecuted(t *testing.T) {
	s := start(t)
	c := s.client(s.Credentials)
	s.control("POST", "/fault?kind=page", nil)
	if got, err := get(t, c, "data", name); err != nil || !strings.Contains(got, "<html>") {
		t.Errorf("got %q, %v", got, err)
	}
	_, _ = remove(t, c, name), put(t, c, "data", "new", "x")
	if !s.has(name) || s.has("new") {
		t.Error("a request was executed")
	}
}

func TestLateRequestsAreExecutedWithoutTheirClients(t *testing.T) {
	for _, args := range [][]string{nil, {"--tls"}} {
		s := start(t, args...)
		limited := s.clientWithTimeout(s.Credentials, 100*time.Millisecond)
		large := strings.Repeat("0123456789", 2_000_000)
		for _, ends := range []bool{true, false} {
			if err := put(t, s.client(s.Credentials), "data", name, "content"); err != nil {
				t.Fatal(err)
			}
			s.control("POST", "/fault?kind=late", nil)
			before := s.stats()
			if put(t, limited, "data", "large", large) == nil || remove(t, limited, name) == nil {
				t.Error("a late request got a response")
			}
			waitUntil(t, "both requests have met the fault", func() bool {
				now := s.stats()
				return now["put"] > before["put"] && now["delete"] > before["delete"]
			})
			if ends {
				s.control("DELETE", "/fault", nil)
			} else {
				waitUntil(t, "both requests are executed", func() bool { return !s.has(name) && s.has("large") })
			}
			got, _ := os.ReadFile(filepath.Join(s.dir, "data", "large"))
			if s.has(name) || string(got) != large {
				t.Errorf("%v: the fault has ended: %v, deleted: %v, stored: %d bytes", args, ends, !s.has(name), len(got))
			}
			s.control("DELETE", "/fault", nil)
			if err := remove(t, s.client(s.Credentials), "large"); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestARequestWhoseResponseIsLostIsExecuted(t *testing.T) {
	for _, args := range [][]string{nil, {"--tls"}} {
		s := start(t, args...)
		c := s.client(s.Credentials)
		s.control("POST", "/fault?kind=lost", nil)
		if put(t, c, "data", "new", "x") == nil || remove(t, c, name) == nil {
			t.Error("a response was not lost")
		}
		if !s.has("new") || s.has(name) {
			t.Error("a request was not executed")
		}
	}
}

func TestAFaultMeetsItsShareOfTheRequests(t *testing.T) {
	s := start(t)
	c := s.client(s.Credentials)
	s.control("POST", "/fault?kind=unavailable&share=0.3", nil)
	failed := 0
	for range 300 {
		if _, err := get(t, c, "data", name); err != nil {
			failed++
		}
	}
	if failed < 40 || failed > 150 {
		t.Errorf("%d of 300 failed", failed)
	}
}
