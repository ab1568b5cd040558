// Package exports serves MountExports, with the protocol of package export. The leader writes their status and deletes
// unused exports. Every replica serves requests, and keeps no state except a count of requests.
package exports

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/util/cert"
	"k8s.io/client-go/util/flowcontrol"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/connlimit"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/storesource"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

const (
	// lifetime is how long the token of a MountExport can be redeemed.
	lifetime = 5 * time.Minute
	// A read waits for at most memoryTimeout while others have the memory for its indexes.
	memoryTimeout, memoryInterval = time.Minute, 50 * time.Millisecond
	// maxPending is how many connections may be open besides those of the streams.
	maxPending = 256
	// A token that the cache does not know costs a request to the API server, and anyone can send one. These limit such
	// requests, which would otherwise delay those of the reconcilers.
	lookupsPerSecond, lookupBurst = 5, 20

	// A client must read each frame, of about frameSize bytes, within stallTimeout.
	frameSize    = 256 << 10
	stallTimeout = time.Minute
	// keepAliveInterval keeps load balancers from closing a response while the server reads what it does not send.
	keepAliveInterval = 5 * time.Second
)

// Server reconciles MountExports and serves their content. Set its exported fields, and call SetupWithManager.
type Server struct {
	Service  string // "NAMESPACE/NAME" of the Service that leads to Listen
	Listen   string
	Store    storesource.Source // not the reconcilers', so that exports cannot delay them
	AuditLog *slog.Logger

	reader client.Reader // uncached
	writer client.Client

	cache   client.Reader // has objects only in the leader
	lookups flowcontrol.PassiveRateLimiter
	streams streams
	indexes indexmemory.Budget
}

// SetupWithManager starts to listen, and registers the server and the reconciler.
func (s *Server) SetupWithManager(mgr ctrl.Manager, cache *informers.Cache) error {
	if err := s.setUpReconciler(mgr, cache); err != nil {
		return err
	}
	certificate, key, err := cert.GenerateSelfSignedCertKey("exports", nil, nil) // the API server's proxy verifies none
	if err != nil {
		return fmt.Errorf("generating the certificate for exports: %w", err)
	}
	pair, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return fmt.Errorf("loading the certificate for exports: %w", err)
	}
	listener, err := net.Listen("tcp", s.Listen)
	if err != nil {
		return fmt.Errorf("listening for exports: %w", err)
	}
	server := &http.Server{Handler: s, ReadTimeout: 10 * time.Second, WriteTimeout: stallTimeout, MaxHeaderBytes: 32 << 10}
	server.ErrorLog = slog.NewLogLogger(s.AuditLog.Handler(), slog.LevelDebug) // anyone can cause a failed handshake
	listener = connlimit.LimitPending(server, listener, maxPending)
	return mgr.Add(&manager.Server{
		Name: "exports", ShutdownTimeout: new(time.Second), Server: server,
		Listener: tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{pair}}),
	})
}

func (s *Server) setUpReconciler(mgr ctrl.Manager, cache *informers.Cache) error {
	objects, err := cache.Add(informers.Custom("mountexports", &v1alpha1.MountExport{}))
	if err != nil {
		return err
	}
	s.reader, err = cache.APIReader()
	if err != nil {
		return err
	}
	s.writer = mgr.GetClient()
	cached := informers.NewClient(s.writer, objects)
	s.cache = cached
	s.lookups = flowcontrol.NewTokenBucketPassiveRateLimiter(lookupsPerSecond, lookupBurst)
	b := ctrl.NewControllerManagedBy(mgr).Named("exports").WithOptions(access.TakeTurns(controller.Options{}, cached, &v1alpha1.MountExport{}))
	objects.Watch(b, &handler.EnqueueRequestForObject{})
	return b.Complete(informers.OnceSynced(reconcile.AsReconciler(cached, s), objects))
}

// Reconcile names the Service in a new object, and deletes one that has expired.
func (s *Server) Reconcile(ctx context.Context, o *v1alpha1.MountExport) (result ctrl.Result, err error) {
	left := lifetime - time.Since(o.CreationTimestamp.Time)
	switch {
	case left <= 0:
		err = s.writer.Delete(ctx, o, client.Preconditions{UID: &o.UID})
	case o.Status.Service == "" && decode.Problem(o) == "": // one that cannot be decoded only expires
		o.Status.Service = s.Service
		err = s.writer.Status().Update(ctx, o)
	default:
		result.RequeueAfter = left
	}
	return result, client.IgnoreNotFound(err)
}

// ServeHTTP redeems a token.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o, err := s.find(r.Context(), r.Header.Get(export.Header))
	if err != nil {
		refuse(w, err)
		return
	}
	transfer := stream{namespace: o.Namespace, user: o.Spec.UserID()}
	if o.Spec.Author == nil { // A service can name any user, so only the policy distinguishes the users of two services.
		transfer.user += " " + o.Spec.PolicyName()
	}
	if !s.streams.acquire(transfer) {
		refuse(w, errBusy)
		return
	}
	defer s.streams.release(transfer)
	unprotect := connlimit.Protect(r)
	defer unprotect()
	// The object may be from the cache, so only its deletion proves that the token is still valid.
	if err := s.writer.Delete(r.Context(), o, client.Preconditions{UID: &o.UID, ResourceVersion: &o.ResourceVersion}); err != nil {
		refuse(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream") // the proxy rewrites what looks like HTML
	frames := &frameWriter{to: w}
	result, err := s.writeWithKeepAlive(r, o, frames)
	if err != nil {
		result = failureOf(err)
	}
	end, _ := json.Marshal(result)            // cannot fail
	_ = frames.send(export.EndOfContent, end) // the client notices
}

// failureOf returns the result for an error of write.
func failureOf(err error) export.Result {
	if problem, ok := errors.AsType[*access.Problem](err); ok {
		return export.Result{Reason: problem.Reason, Message: problem.Message}
	}
	return export.Result{Reason: v1alpha1.ReasonExportFailed, Message: err.Error()}
}

var (
	errBusy         = errors.New("too many exports are running: repeat this one when others have ended")
	errInvalidToken = errors.New("the MountExport has expired or was used: repeat the export")
)

// find returns the MountExport for the value of an export.Header, if its token is still valid.
func (s *Server) find(ctx context.Context, header string) (*v1alpha1.MountExport, error) {
	namespace, rest, _ := strings.Cut(header, "/")
	uid, token, _ := strings.Cut(rest, "/")
	key := client.ObjectKey{Namespace: cmp.Or(namespace, "default"), Name: export.Name(token)}
	o := &v1alpha1.MountExport{}
	matches := func() bool { return string(o.UID) == uid && o.Status.Service == s.Service }
	if err := s.cache.Get(ctx, key, o); err != nil || !matches() {
		if !s.lookups.TryAccept() {
			return nil, errBusy // the client retries, until it reaches the leader and its cache has the token
		}
		o = &v1alpha1.MountExport{}
		if err := s.reader.Get(ctx, key, o); err != nil {
			return nil, err
		}
	}
	hasExpired := time.Since(o.CreationTimestamp.Time) > lifetime
	if !matches() || o.DeletionTimestamp != nil || hasExpired {
		return nil, errInvalidToken
	}
	return o, nil
}

// refuse responds to a token that cannot be redeemed. Clients retry after the status 429.
func refuse(w http.ResponseWriter, err error) {
	switch {
	case errors.Is(err, errBusy) || apierrors.IsConflict(err): // after a conflict, the cache is about to catch up
		w.Header().Set("Retry-After", "1")
		respond(w, apierrors.NewTooManyRequests(errBusy.Error(), 1))
	case errors.Is(err, errInvalidToken) || apierrors.IsNotFound(err):
		respond(w, apierrors.NewResourceExpired(errInvalidToken.Error()))
	default:
		respond(w, apierrors.NewServiceUnavailable("the workspace controller cannot check the MountExport: "+err.Error()))
	}
}

func respond(w http.ResponseWriter, err *apierrors.StatusError) {
	err.ErrStatus.APIVersion, err.ErrStatus.Kind = "v1", "Status"
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(int(err.ErrStatus.Code))
	_ = json.NewEncoder(w).Encode(err.ErrStatus) // the client notices
}

// writeWithKeepAlive sends the content that a request selects, and meanwhile an empty frame at each keepAliveInterval.
func (s *Server) writeWithKeepAlive(r *http.Request, o *v1alpha1.MountExport, frames *frameWriter) (export.Result, error) {
	written := make(chan struct{})
	var sending sync.WaitGroup
	defer sending.Wait()
	defer close(written)
	sending.Go(func() {
		ticks := time.Tick(keepAliveInterval)
		for {
			select {
			case <-written:
				return
			case <-ticks:
				_, _ = frames.Write(nil) // an error cancels the request
			}
		}
	})
	return s.write(r, o, frames)
}

// frameWriter sends each write as one frame. It is safe for concurrent use.
type frameWriter struct {
	mu sync.Mutex // held while a frame is sent
	to http.ResponseWriter
}

func (f *frameWriter) Write(p []byte) (int, error) { return len(p), f.send(len(p), p) }

func (f *frameWriter) send(size int, p []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	response := http.NewResponseController(f.to)
	if err := response.SetWriteDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	if err := binary.Write(f.to, binary.BigEndian, int32(size)); err != nil {
		return err
	}
	if _, err := f.to.Write(p); err != nil {
		return err
	}
	return response.Flush()
}
