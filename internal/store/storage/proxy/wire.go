// Package proxy carries the calls of a storage.Storage over a Unix socket. The Server runs in the store proxy, which
// holds the cloud's SDK and credentials, and the Client in the node agent and the workspace controller
// (docs/design/store.md#the-store-proxy).
//
// Each call uses its own connection, and closing it cancels the call. Both sides send frames:
//
//	4 bytes   the length of the header, big-endian
//	header    a request or a response, in JSON
//	payload   as many bytes as the header's size says
//
// Each request gets one response, or several for a long listing. A read gets its content in parts, as that arrives from
// the bucket, and then its result. If the bucket's response breaks off, the parts start again from the beginning. A new
// file keeps its connection from "create", through each "write", to "commit" or "abort". If the connection ends before
// that, the file is discarded.
//
// Both sides come from the same image, so the protocol has no version. The Client does not trust the Server.
package proxy

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"slices"
	"strings"
	"unicode"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// DefaultSocket is where the chart has the store proxy listen.
const DefaultSocket = "/run/node-mounts-store/store.sock"

const (
	// maxHeader has room for entriesPerResponse names in which JSON escapes each byte.
	maxHeader = 256 << 10
	// maxWrite limits the payload of a request, for which the Server has a buffer per file.
	maxWrite = 256 << 10
	// maxRead limits the length of a read, and readBuffer the payload of each of its responses.
	maxRead, readBuffer = 8 << 20, 128 << 10

	entriesPerResponse = 32
	// maxListing limits the memory of a listing, in which an entry takes entryOverhead besides its name. That allows
	// 430,000 directories in a namespace. The largest workspace contains about 65,000 packs.
	maxListing, entryOverhead = 40 << 20, 64
	// maxName is the longest name in a listing, and the longest key in S3.
	maxName = 1024
	// maxMessage limits the text of an error, which may become part of a status.
	maxMessage = 1000
)

// Op is the operation that a request asks for.
type Op string

// The operations.
const (
	OpRead    Op = "read"
	OpList    Op = "list"
	OpListAll Op = "list_all"
	OpCopy    Op = "copy"
	OpDelete  Op = "delete"
	OpCreate  Op = "create"
	opWrite   Op = "write"
	opCommit  Op = "commit"
	opAbort   Op = "abort"
	opProbe   Op = "probe"
)

// Ops returns the operations that start a call on the storage.
func Ops() []Op { return []Op{OpRead, OpList, OpListAll, OpCopy, OpDelete, OpCreate} }

type request struct {
	Op     Op     `json:"op"`
	Caller string `json:"caller,omitempty"`
	Name   string `json:"name,omitempty"`
	From   string `json:"from,omitempty"`   // of a copy
	Prefix string `json:"prefix,omitempty"` // of the names in a listing
	Offset int64  `json:"offset,omitempty"` // of a read
	Length int    `json:"length,omitempty"` // of a read
	Size   int    `json:"size,omitempty"`   // of the payload
}

type response struct {
	// Result is always set, so that no empty header counts as a success.
	Result  Result          `json:"result"`
	Code    grant.Code      `json:"code,omitempty"` // of a refusal
	Message string          `json:"message,omitempty"`
	Size    int             `json:"size,omitempty"` // of the payload
	At      int             `json:"at,omitempty"`   // where in a read's range the payload starts
	EOF     bool            `json:"eof,omitempty"`  // the file ends after the payload
	Entries []storage.Entry `json:"entries,omitempty"`
	More    bool            `json:"more,omitempty"` // another response follows
}

// Result is how a call has ended.
type Result string

// The results.
const (
	ResultOK          Result = "ok"
	ResultExists      Result = "exists"
	ResultNotFound    Result = "not_found"
	ResultFull        Result = "full"
	ResultRefused     Result = "refused"
	ResultCanceled    Result = "canceled"
	ResultError       Result = "error"
	resultCannotFence Result = "cannot_fence"
)

// IsFailure reports whether the result is one that a working storage does not have.
func (r Result) IsFailure() bool {
	return !slices.Contains([]Result{ResultOK, ResultExists, ResultNotFound, ResultCanceled}, r)
}

// responseTo returns the response that reports the result of a call on a storage.
func responseTo(err error) response {
	if err == nil {
		return response{Result: ResultOK}
	}
	r := response{Result: ResultError, Message: printable(err.Error())}
	refusal, isRefusal := errors.AsType[*grant.Refusal](err)
	if isRefusal {
		r = response{Result: ResultRefused, Code: refusal.Code, Message: printable(refusal.Message)}
	}
	switch {
	case errors.Is(err, storage.ErrFull):
		r.Result = ResultFull
	case errors.Is(err, storage.ErrCannotFence):
		r.Result = resultCannotFence
	case errors.Is(err, fs.ErrExist):
		r.Result = ResultExists
	case errors.Is(err, fs.ErrNotExist):
		r.Result = ResultNotFound
	}
	return r
}

// err returns the error that a response to the request reports. It is fs.ErrExist or fs.ErrNotExist only where
// storage.Storage gives those a meaning.
func (r response) err(to request) error {
	message := printable(r.Message)
	createsFile := to.Op == opCommit || to.Op == OpCopy
	needsFile := createsFile || to.Op == OpRead
	isKnownCode := func(c grant.CodeInfo) bool { return c.Code == r.Code }
	switch {
	case r.Result == ResultOK:
		return nil
	case r.Result == ResultFull:
		return storage.ErrFull
	case r.Result == resultCannotFence:
		return cannotFenceError{message}
	case r.Result == ResultExists && createsFile:
		return &fs.PathError{Op: string(to.Op), Path: to.Name, Err: fs.ErrExist}
	case r.Result == ResultNotFound && needsFile:
		return &fs.PathError{Op: string(to.Op), Path: to.Name, Err: fs.ErrNotExist}
	case r.Result == ResultRefused && slices.ContainsFunc(grant.Codes(), isKnownCode):
		return &grant.Refusal{Code: r.Code, Message: message}
	case message == "":
		return invalidResponse("has neither a result nor a message")
	}
	return unavailablef("%s", message)
}

// cannotFenceError is storage.ErrCannotFence with the Server's text.
type cannotFenceError struct{ message string }

func (e cannotFenceError) Error() string { return e.message }

func (cannotFenceError) Is(target error) bool { return target == storage.ErrCannotFence }

func invalidResponse(problem string) error {
	return unavailablef("the store proxy's response %s: see the log of the container store-proxy", problem)
}

// printable returns a bounded line of text.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text[:min(len(text), maxMessage)])
}

// isInvalidEntry reports whether an entry cannot be in the listing that r asks for.
func (r request) isInvalidEntry(e storage.Entry) bool {
	isBeneath := fs.ValidPath(e.Name) && e.Name != "." && !strings.Contains(e.Name, "\x00")
	if !isBeneath || len(e.Name) > maxName || e.Size < 0 {
		return true
	}
	if r.Op == OpListAll {
		return e.IsDir
	}
	return strings.Contains(e.Name, "/") || !strings.HasPrefix(e.Name, r.Prefix)
}

// writeFrame sends a header, whose size must be that of payload.
func writeFrame(conn net.Conn, header any, payload []byte) error {
	encoded, err := json.Marshal(header)
	if err != nil {
		return err
	}
	prefix := binary.BigEndian.AppendUint32(nil, uint32(len(encoded)))
	frame := net.Buffers{prefix, encoded, payload}
	_, err = frame.WriteTo(conn)
	return err
}

// readHeader reads a frame up to its payload.
func readHeader(conn net.Conn, header any) error {
	var prefix [4]byte
	if _, err := io.ReadFull(conn, prefix[:]); err != nil {
		return err
	}
	length := binary.BigEndian.Uint32(prefix[:])
	if length > maxHeader {
		return fmt.Errorf("a header has %d bytes", length)
	}
	encoded := make([]byte, length)
	if _, err := io.ReadFull(conn, encoded); err != nil {
		return err
	}
	if err := json.Unmarshal(encoded, header); err != nil {
		return errors.New("a header is not valid") // without the cause, which may quote it
	}
	return nil
}
