package objectstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

const (
	// ProbePrefix starts the names of the temporary objects of [Store.ProbeConditions].
	ProbePrefix = ".node-mounts-probe-"
	// probeTimeout limits the writes of a probe. A write that is
	// cancelled can still be executed after its object is removed, so a busy server must not reach the limit.
	probeTimeout = time.Minute
	// probeAttempts limits how often a probe is tried while it is in doubt. During
	// probes MinIO closes connections without notice, which fails the next request on them.
	probeAttempts = 5
)

// ProbeConditions finds out for which writes the server enforces conditions, by sending some that must
// fail. Many servers accept the headers and ignore them. Other writes compare the version first,
// which leaves a short time for a race. The result describes this for the user, or is "" if there is
// nothing to report.
//
// AWS documents that it enforces all conditions, so it is not probed.
func (s *Store) ProbeConditions() (warning string) {
	results := make([]error, len(operations))
	if !s.isAWS() {
		prefix := ProbePrefix + rand.Text() + "-"
		var probes sync.WaitGroup
		for i, op := range operations {
			probes.Go(func() { results[i] = s.probeWithRetries(op, prefix) })
		}
		probes.Wait()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var ignored []string
	var failure error
	for i, op := range operations {
		err := results[i]
		switch {
		case err == nil:
			s.enforced[op] = true
		case errors.Is(err, errNotEnforced):
			ignored = append(ignored, string(op))
		case !IsAccessDenied(err): // writes that are denied conflict with nothing
			failure = err
		}
	}
	const consequence = "Pods that change the same name at the same moment can overwrite each other's data: "
	switch {
	case len(ignored) > 0:
		return consequence + "the object store does not enforce conditions on: " + strings.Join(ignored, ", ")
	case failure != nil:
		return consequence + "the object store's conditional writes could not be tested: " + Redact(failure)
	}
	return ""
}

func (s *Store) isAWS() bool {
	if s.EndpointURL == "" {
		return true
	}
	endpoint, err := url.Parse(s.EndpointURL)
	return err == nil && strings.HasSuffix(endpoint.Hostname(), ".amazonaws.com")
}

const errNotEnforced = SafeError("the server does not enforce the condition")

// probeWithRetries probes an operation, each time under a new name that starts with the prefix.
func (s *Store) probeWithRetries(op operation, prefix string) (err error) {
	firstWord, _, _ := strings.Cut(string(op), " ")
	for attempt := range probeAttempts {
		err = s.probeOperation(op, fmt.Sprintf("%s%s%d", prefix, firstWord, attempt))
		if !isWorthRepeating(err) {
			break
		}
	}
	return err
}

// probeOperation returns nil if the server refuses an operation whose conditions are false, and errNotEnforced if it
// executes it.
func (s *Store) probeOperation(op operation, relPath string) error {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	probe := &conditionProbe{store: s}
	defer func() { Remove(probe.created...) }()
	err := probe.run(ctx, op, relPath)
	if err != nil && ctx.Err() != nil {
		return errTimeout
	}
	return err
}

// conditionProbe sends the requests that test one operation, and remembers what they may have left in the bucket.
type conditionProbe struct {
	store   *Store
	created []*Temporary
}

// wrongETag is a condition that is false for every object, and absent one that is false for every existing object.
func wrongETag() condition { return condition{match: aws.String(`"` + strings.Repeat("0", 32) + `"`)} }
func absent() condition    { return condition{noneMatch: aws.String("*")} }

func (p *conditionProbe) run(ctx context.Context, op operation, relPath string) error {
	if op == opPutMarker {
		relPath += "/"
	}
	put := func(c condition) error {
		_, err := p.store.putObject(ctx, relPath, emptyContent(), nil, c)
		return err
	}
	if op == opReplaceDeleted {
		p.removeLater(relPath) // in case the server ignores the condition
		return expectRefusals(put, wrongETag())
	}
	if _, err := p.create(ctx, relPath); err != nil {
		return err
	}
	switch op {
	case opPutMarker:
		return expectRefusals(put, absent())
	case opDelete:
		return expectRefusals(func(c condition) error { return p.store.deleteObject(ctx, relPath, c) }, wrongETag())
	case opCopy:
		return p.copyOver(ctx, relPath)
	case opComplete:
		return p.completeOver(ctx, relPath)
	}
	return expectRefusals(put, wrongETag(), absent())
}

// copyOver tries to replace an object with a copy of another one.
func (p *conditionProbe) copyOver(ctx context.Context, relPath string) error {
	sourcePath := relPath + "-source"
	source, err := p.create(ctx, sourcePath)
	if err != nil {
		return err
	}
	send := func(c condition) error {
		_, err := p.store.copyObject(ctx, sourcePath, source, relPath, c)
		return err
	}
	return expectRefusals(send, wrongETag(), absent())
}

// completeOver tries to replace an object with a multipart upload.
func (p *conditionProbe) completeOver(ctx context.Context, relPath string) error {
	upload, err := p.store.createUpload(ctx, relPath, &s3.CreateMultipartUploadInput{})
	if err != nil {
		return err
	}
	p.created = append(p.created, upload.Temporary)
	content := io.NewSectionReader(strings.NewReader("x"), 0, 1)
	if err := upload.PutPart(ctx, 1, content); err != nil {
		return err
	}
	send := func(c condition) error {
		_, err := upload.sendComplete(ctx, content.Size(), c)
		return err
	}
	return expectRefusals(send, wrongETag(), absent())
}

// create uploads an empty object without a condition.
func (p *conditionProbe) create(ctx context.Context, relPath string) (Version, error) {
	p.removeLater(relPath)
	return p.store.putObject(ctx, relPath, emptyContent(), nil, condition{})
}

func (p *conditionProbe) removeLater(relPath string) {
	p.created = append(p.created, &Temporary{Path: relPath, store: p.store})
}

func emptyContent() *io.SectionReader { return io.NewSectionReader(strings.NewReader(""), 0, 0) }

// expectRefusals sends a request with each of the false conditions, and returns nil if the server refuses them all.
func expectRefusals(send func(condition) error, conditions ...condition) error {
	for _, c := range conditions {
		err := send(c)
		switch {
		case errors.Is(mapConflict(err), ErrReplaced):
		case errors.Is(err, ErrUploadLost): // the first refusal has discarded the upload
		case err == nil, codeOf(err) == "NotImplemented":
			return errNotEnforced
		default:
			return err
		}
	}
	return nil
}
