package main

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
)

// lateness is how long a late request waits at most.
const lateness = 3 * time.Second

// gate is what every request passes before the gateway: it counts, does the faults
// that were asked for, and keeps scoped credentials to their bucket.
type gate struct {
	faults   *faults
	sessions *sessions

	mu     sync.Mutex
	counts map[string]int
}

var credential = regexp.MustCompile(`Credential=([^/,]+)/`)

func (g *gate) serve(c fiber.Ctx) error {
	defer drain(c)
	bucket, key, _ := strings.Cut(strings.TrimPrefix(c.Path(), "/"), "/")
	operation := operationOf(c, key)
	met := g.faults.match(operation)
	g.count(operation) // only now, so that a test that sees the count may end the fault
	switch met.kind {
	case faultHang, faultStall:
		<-met.over
	case faultUnavailable:
		return writeError(c, http.StatusServiceUnavailable, "SlowDown", "Reduce your request rate.")
	case faultPage:
		return page(c)
	case faultLate:
		defer func() { <-met.over }() // no response until the fault ends
		defer met.late.Done()
		if !keepBody(c) {
			return writeError(c, http.StatusBadRequest, "IncompleteBody", "The client has gone in the middle of it.")
		}
		select {
		case <-met.over:
		case <-time.After(time.Duration(g.faults.fraction() * float64(lateness))):
		}
	}
	err := g.execute(c, bucket)
	switch met.kind {
	case faultLost:
		_ = c.RequestCtx().Conn().Close()
	case faultCut, faultSlow:
		g.spoil(c, met)
	}
	return err
}

// execute passes the request to the gateway, if its credentials allow it.
func (g *gate) execute(c fiber.Ctx, bucket string) error {
	deny := func() error {
		g.count("refused")
		return writeError(c, http.StatusForbidden, "AccessDenied", "Access Denied.")
	}
	var only *policy
	if m := credential.FindStringSubmatch(c.Get("Authorization")); m != nil {
		found, known := g.sessions.find(m[1])
		writes := c.Method() != http.MethodGet && c.Method() != http.MethodHead
		if known && (found.bucket != "" && found.bucket != bucket || found.readOnly && writes) {
			return deny()
		}
		only = found.policy
	}
	if only != nil && !only.allowsAll(accesses(c)) {
		return deny()
	}
	err := c.Next()
	status := c.Response().StatusCode()
	if only != nil && status == http.StatusNotFound && !only.allowsAll(notFoundAccesses(c)) {
		return deny()
	}
	if status == http.StatusForbidden || status == http.StatusUnauthorized ||
		status == http.StatusBadRequest && strings.Contains(string(c.Response().Body()), "<Code>ExpiredToken</Code>") {
		g.count("refused")
	}
	return err
}

// drain reads the rest of the request body, which would otherwise be parsed as the next request. It gets
// the stream only after the response is ready, because the gateway may have released it by then.
func drain(c fiber.Ctx) {
	if body := c.Request().BodyStream(); body != nil && c.Request().Header.ContentLength() > 0 {
		_, _ = io.Copy(io.Discard, body) // the client has gone
	}
}

func (g *gate) count(what string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.counts[what]++
}

// stats returns how often each operation was asked since the start.
func (g *gate) stats() map[string]int {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := map[string]int{}
	for _, name := range append(operations, "refused") {
		all[name] = 0
	}
	maps.Copy(all, g.counts)
	return all
}

var operations = []string{"get", "head", "list", "put", "copy", "multipart", "delete", "other"}

func operationOf(c fiber.Ctx, key string) string {
	query := c.Queries()
	has := func(name string) bool { _, there := query[name]; return there }
	switch method := c.Method(); {
	case method == http.MethodHead:
		return "head"
	case method == http.MethodGet && key != "" && !has("uploadId"):
		return "get"
	case method == http.MethodGet && (has("list-type") || has("prefix") || has("delimiter") || has("max-keys")):
		return "list"
	case has("uploads") || has("uploadId"):
		return "multipart"
	case method == http.MethodPut && c.Get("X-Amz-Copy-Source") != "":
		return "copy"
	case method == http.MethodPut && key != "":
		return "put"
	case method == http.MethodDelete || method == http.MethodPost && has("delete"):
		return "delete"
	}
	return "other"
}

func writeError(c fiber.Ctx, status int, code, message string) error {
	c.Set("Content-Type", "application/xml")
	c.Status(status)
	return c.SendString(fmt.Sprintf("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>%s</Code><Message>%s</Message></Error>", code, message))
}
