package credentials

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// Path is the URL path of the credentials.
const Path = "/credentials"

// ProcessPath, followed by "/" and a thread ID, is the URL path of that thread's process ID.
const ProcessPath = "/process"

// DefaultLifetime is the default of [Server.Lifetime]. The Go SDK refreshes on every request during
// the last five minutes, so six minutes makes it refresh once per minute.
const DefaultLifetime = 6 * time.Minute

// Limits on the resources that a client can tie up. A request is handled within readWaitTimeout.
const (
	maxConnections = 512
	maxHeader      = 8 << 10 // bytes; net/http reads 4 KiB more
	headerTimeout  = 2 * time.Second
	writeTimeout   = headerTimeout + readWaitTimeout + 5*time.Second
	idleTimeout    = time.Minute
	closeTimeout   = readWaitTimeout + time.Second
)

// Credential is the parsed content of a Secret. Implementations must not reveal it when printed.
type Credential interface {
	// Expiry returns the expiry time, or the zero time if there is none.
	Expiry() time.Time
	// Response returns the response body. It must make the client refresh no later than until.
	Response(until time.Time) ([]byte, error)
}

// Parse parses the data of the named Secret. It returns a *secret.RefusedError if the data is
// invalid.
type Parse func(data secret.Data, name string) (Credential, error)

// ExpiredError reports that the session in a Secret has expired.
type ExpiredError struct {
	Secret string
	At     time.Time
}

func (e *ExpiredError) Error() string {
	return fmt.Sprintf("the session in the Secret %q expired at %s: update the Secret with a new session", e.Secret, e.At.UTC().Format(time.RFC3339))
}

// Server serves credentials for the tokens registered with Open. It may serve several listeners.
type Server struct {
	Secrets secret.Getter
	// Clock defaults to the system clock.
	Clock clock.WithTicker
	// Log receives recovered panics and, at debug level, the errors of net/http.
	Log *slog.Logger
	// Lifetime is the maximum time until the served Expiration; see the package documentation. 0
	// means DefaultLifetime.
	Lifetime time.Duration

	mu            sync.Mutex // guards registrations; never held together with a registration's mu
	registrations []*registration
}

// NewToken returns a random token of 43 URL-safe characters.
func NewToken() string {
	var b [32]byte
	_, _ = rand.Read(b[:]) // never fails
	return base64.RawURLEncoding.EncodeToString(b[:])
}

// Open serves the Secret to requests with this token until close is called. An empty token is never
// accepted. A token that is opened several times gets only what all its Secrets have.
//
// notify is called after the first successful read and on every change, even without requests. Its
// argument is nil if the Secret holds a usable session, and otherwise a *secret.RefusedError, an
// *ExpiredError or ErrExcluded, which is final. It must neither block for long nor call the Server.
//
// close is idempotent. It does not wait for a notify call in progress.
func (s *Server) Open(token string, ref secret.Ref, parse Parse, notify func(error)) (close func()) {
	ctx, cancel := context.WithCancel(context.Background())
	reg := &registration{
		tokenHash: sha256.Sum256([]byte(token)), ref: ref, parse: parse, notify: notify,
		secrets: s.Secrets, clock: cmp.Or[clock.WithTicker](s.Clock, clock.RealClock{}), log: s.log(),
		refresh: make(chan struct{}, 1), done: ctx.Done(), readDone: make(chan struct{}),
	}
	unregister := s.register(reg)
	go reg.watch(ctx)
	return func() {
		unregister()
		reg.mu.Lock()
		reg.stopped, reg.cached = true, nil
		reg.mu.Unlock()
		cancel()
	}
}

// OpenWithoutSecret accepts a token for ProcessPath only, until close is called.
func (s *Server) OpenWithoutSecret(token string) (close func()) {
	return s.register(&registration{tokenHash: sha256.Sum256([]byte(token))})
}

// register makes the server accept reg's token, and adds reg to the group of the token's other registrations.
func (s *Server) register(reg *registration) (unregister func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	reg.group = &group{}
	if i := slices.IndexFunc(s.registrations, func(other *registration) bool { return other.tokenHash == reg.tokenHash }); i >= 0 {
		reg.group = s.registrations[i].group
	}
	reg.group.mu.Lock()
	defer reg.group.mu.Unlock()
	s.registrations = append(s.registrations, reg)
	reg.group.members = append(reg.group.members, reg)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.registrations = slices.DeleteFunc(s.registrations, func(other *registration) bool { return other == reg })
		reg.group.mu.Lock()
		defer reg.group.mu.Unlock()
		reg.group.remove(reg)
	}
}

// find returns the registration of token, or nil. It compares the hash with every registration in
// constant time, so timing reveals nothing about any token.
func (s *Server) find(token string) *registration {
	presented := sha256.Sum256([]byte(token))
	s.mu.Lock()
	defer s.mu.Unlock()
	at := -1
	for i, reg := range s.registrations {
		matches := subtle.ConstantTimeCompare(presented[:], reg.tokenHash[:])
		at = subtle.ConstantTimeSelect(matches, i, at)
	}
	if at < 0 || token == "" {
		return nil
	}
	return s.registrations[at]
}

func (s *Server) log() *slog.Logger {
	if s.Log == nil {
		return slog.New(slog.DiscardHandler)
	}
	return s.Log
}

// Serve serves HTTP on l and closes l when done. It returns nil after ctx is canceled.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler:           http.HandlerFunc(s.handle),
		MaxHeaderBytes:    maxHeader,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       headerTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		ErrorLog:          slog.NewLogLogger(s.log().Handler(), slog.LevelDebug),
		// Otherwise net/http would respond to "OPTIONS *" itself.
		DisableGeneralOptionsHandler: true,
	}
	serveErr := make(chan error, 1)
	go func() {
		serveErr <- server.Serve(&evictingListener{Listener: l, max: maxConnections})
	}()
	select {
	case err := <-serveErr:
		_ = server.Close() // the listener's error is the one to report
		return err
	case <-ctx.Done():
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if err := server.Shutdown(last); err != nil {
		_ = server.Close() // the shutdown timeout has passed
	}
	if err := <-serveErr; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func (s *Server) handle(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Connection", "close")
	tid, isProcess := strings.CutPrefix(r.URL.Path, ProcessPath+"/")
	if r.URL.Path != Path && !isProcess {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	given := r.Header.Values("Authorization")
	var reg *registration
	if len(given) == 1 {
		reg = s.find(given[0])
	}
	if reg == nil {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	hasSecret := reg.parse != nil
	if !hasSecret && !isProcess {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	if r.Method != http.MethodGet {
		w.Header().Set("Allow", http.MethodGet)
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	if isProcess {
		w.Header().Del("Connection")
		writeThreadGroup(w, tid)
		return
	}
	status, body := s.reply(r.Context(), reg)
	if body != nil {
		w.Header().Set("Content-Type", "application/json") // no charset: the Go SDK compares the exact value
	}
	w.WriteHeader(status)
	_, _ = w.Write(body) // the client may have disconnected
}

// writeThreadGroup responds with the ID of the process that a thread belongs to.
func writeThreadGroup(w http.ResponseWriter, thread string) {
	tid, err := strconv.Atoi(thread)
	if err != nil {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	pid, err := procs.ThreadGroup(tid)
	if err != nil {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	_, _ = fmt.Fprint(w, pid) // the client may have disconnected
}

func (s *Server) reply(ctx context.Context, reg *registration) (status int, body []byte) {
	session, err := reg.group.current(ctx, reg.clock.Now())
	var expired *ExpiredError
	var refused *secret.RefusedError
	switch {
	case errors.Is(err, errClosed):
		return http.StatusForbidden, nil
	case errors.As(err, &refused):
		return errorResponse(http.StatusBadRequest, "SecretRefused", refused.Reason)
	case errors.As(err, &expired):
		return errorResponse(http.StatusBadRequest, "SessionExpired", expired.Error())
	case err != nil:
		return errorResponse(http.StatusServiceUnavailable, "SecretUnavailable", "the Secret could not be read yet: try again")
	}
	lifetime := cmp.Or(s.Lifetime, DefaultLifetime)
	body, err = session.credential.Response(reg.clock.Now().Add(lifetime))
	if err != nil {
		return http.StatusInternalServerError, nil
	}
	return http.StatusOK, body
}

func errorResponse(status int, code, message string) (int, []byte) {
	body, _ := json.Marshal(map[string]string{"code": code, "message": message}) // cannot fail: only strings
	return status, body
}
