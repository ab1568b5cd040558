package checkout

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// This file is a client for the downloads of the Git LFS batch API. The program git-lfs cannot be held to the
// AddressPolicy: it pins no address, follows the server to any host, and bypasses a proxy for loopback addresses.

const (
	lfsMediaType = "application/vnd.git-lfs+json"
	// maxBatchResponse limits the agent's memory. A signed address takes up to 4 KiB.
	maxBatchResponse = batchSize * (8 << 10)
	maxRedirects     = 5
	sshProgram       = "/usr/bin/ssh"
)

// lfsAction is an address, and the headers that authorize a request to it.
type lfsAction struct {
	Href   string            `json:"href"`
	Header map[string]string `json:"header"`
}

// lfsServer is the LFS server of one job's repository.
type lfsServer struct {
	job    *job
	client *http.Client
	api    lfsAction
}

// openLFSServer finds the server as git-lfs does. configuredURL is the repository's lfs.url, or "".
func (j *job) openLFSServer(ctx context.Context, configuredURL string) (_ *lfsServer, err error) {
	s := &lfsServer{job: j}
	s.client = &http.Client{Transport: s.newTransport(), CheckRedirect: checkRedirect}
	switch {
	case configuredURL != "":
		s.api.Href = configuredURL
	case j.remote.transport == overSSH:
		s.api, err = j.authenticateOverSSH(ctx)
	default:
		s.api.Href = strings.TrimSuffix(strings.TrimSuffix(j.remote.url, "/"), ".git") + ".git/info/lfs"
	}
	return s, err
}

func (s *lfsServer) close() { s.client.CloseIdleConnections() }

// authenticateOverSSH asks the Git server for the address of its LFS server, and for a token.
func (j *job) authenticateOverSSH(ctx context.Context) (api lfsAction, _ error) {
	var out tailBuffer
	cmd := j.command(ctx, noProtocols)
	ssh := exec.CommandContext(ctx, sshProgram, "-F", j.dir("ssh_config"), "-p", strconv.Itoa(int(j.remote.port)), "--",
		j.remote.login+"@"+j.remote.host, "git-lfs-authenticate "+j.remote.path+" download")
	ssh.Dir, ssh.Env, ssh.Stdout = cmd.Dir, cmd.Env, &out
	if err := j.runWithCredential(ctx, ssh); err != nil && ClassOf(err) != Failed && ClassOf(err) != NotFound {
		return api, err
	}
	if json.Unmarshal(out.buf, &api) != nil {
		return api, newError(Failed, "the server offers no Git LFS over ssh: use its https address")
	}
	return api, nil
}

func (s *lfsServer) newTransport() *http.Transport {
	c := &s.job.store.config
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(caBundle(c.CA))
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, TLSHandshakeTimeout: 30 * time.Second, ResponseHeaderTimeout: time.Minute,
		MaxResponseHeaderBytes: 64 << 10, MaxIdleConnsPerHost: parallelDownloads, DialContext: s.dial,
	}
	if c.Proxy != "" {
		transport.DialContext, transport.Proxy = nil, s.selectProxy
	}
	return transport
}

// dial connects only to addresses that the policy allows.
func (s *lfsServer) dial(ctx context.Context, network, hostPort string) (conn net.Conn, err error) {
	target, err := parseRemote("https://" + hostPort + "/lfs")
	if err != nil {
		return nil, err
	}
	addresses, err := s.job.store.config.Network.resolve(ctx, target)
	dialer := net.Dialer{Timeout: 30 * time.Second}
	for _, address := range addresses {
		if conn, err = dialer.DialContext(ctx, network, netip.AddrPortFrom(address, target.port).String()); err == nil {
			break
		}
	}
	return conn, err
}

// selectProxy leaves the addresses of a host name to the proxy, as for git.
func (s *lfsServer) selectProxy(r *http.Request) (*url.URL, error) {
	c := &s.job.store.config
	target, err := parseRemote("https://" + r.URL.Host + "/lfs")
	if _, isLiteral := target.literal(); isLiteral {
		_, err = c.Network.resolve(r.Context(), target)
	}
	if err != nil {
		return nil, err
	}
	return url.Parse(c.Proxy)
}

func checkRedirect(r *http.Request, earlier []*http.Request) error {
	if r.URL.Scheme != "https" || len(earlier) > maxRedirects {
		return newError(AddressRefused, "the server redirects too often, or to an address without https")
	}
	if r.URL.Host != earlier[0].URL.Host { // net/http would keep it for subdomains and other ports
		r.Header.Del("Authorization")
	}
	return nil
}

// send makes a request. If the Git server's own host asks for a credential, it gets the job's.
func (s *lfsServer) send(ctx context.Context, method string, to lfsAction, body []byte) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, to.Href, nil)
	if err != nil || request.URL.Scheme != "https" {
		return nil, newError(AddressRefused, "the address of the content does not start with https://")
	}
	if body != nil {
		request.Header.Set("Accept", lfsMediaType)
		request.Header.Set("Content-Type", lfsMediaType)
		request.ContentLength = int64(len(body))
		request.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	}
	request.Header.Set("User-Agent", "git-lfs/3 (node-mounts)") // some servers route by it
	for name, value := range to.Header {
		request.Header.Set(name, value)
	}
	response, err := s.do(request)
	if err == nil && asksForCredential(response.StatusCode) && s.maySendCredential(request) {
		response.Body.Close()
		s.job.credentialUsed.Store(true)
		request.SetBasicAuth(s.job.credential.username(), s.job.credential.password())
		response, err = s.do(request)
	}
	if err != nil {
		return nil, unreachableLFS(err)
	}
	if response.StatusCode != http.StatusOK {
		response.Body.Close()
		return nil, statusError(response.StatusCode)
	}
	return response, nil
}

func (s *lfsServer) do(request *http.Request) (*http.Response, error) {
	if request.GetBody != nil {
		request.Body, _ = request.GetBody()
	}
	return s.client.Do(request)
}

// asksForCredential includes 404, with which some servers hide a private repository.
func asksForCredential(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden || status == http.StatusNotFound
}

func (s *lfsServer) maySendCredential(r *http.Request) bool {
	own := s.job.remote
	target, err := parseRemote("https://" + r.URL.Host + "/lfs")
	isOwnHost := err == nil && own.transport == overHTTPS && target.host == own.host && target.port == own.port
	return isOwnHost && s.job.credential != nil && r.Header.Get("Authorization") == ""
}

func statusError(status int) *Error {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden:
		return newError(AuthRefused, "the server requires a credential, or does not accept this one")
	case http.StatusNotFound, http.StatusGone:
		return newError(NotFound, "the server does not have them")
	}
	return newError(Failed, fmt.Sprintf("the server responds with the status %d", status))
}

// unreachableLFS hides the cause from the tenant, as messageUnreachable does, and the signed address from the log.
func unreachableLFS(err error) error {
	if e, isExplained := errors.AsType[*Error](err); isExplained {
		return e
	}
	if withURL, hasURL := errors.AsType[*url.Error](err); hasURL {
		err = withURL.Err
	}
	return &Error{Class: Unreachable, Message: "their server could not be reached, or its certificate is not trusted", Detail: err.Error(), Internal: true}
}

// findDownloads returns where to get each object, by its OID.
func (s *lfsServer) findDownloads(ctx context.Context, objects []lfsObject) (map[string]lfsAction, error) {
	body, _ := json.Marshal(map[string]any{"operation": "download", "transfers": []string{"basic"}, "objects": objects}) // cannot fail
	response, err := s.send(ctx, http.MethodPost, lfsAction{Href: strings.TrimSuffix(s.api.Href, "/") + "/objects/batch", Header: s.api.Header}, body)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var batch struct {
		Objects [batchSize]struct { // an array drops further items
			OID     string
			Actions struct{ Download lfsAction }
			Error   struct{ Code int }
		}
	}
	if err := json.NewDecoder(io.LimitReader(response.Body, maxBatchResponse)).Decode(&batch); err != nil {
		return nil, newError(Failed, "the server does not follow the batch API")
	}
	actions, codes := map[string]lfsAction{}, map[string]int{}
	for _, o := range batch.Objects {
		actions[o.OID], codes[o.OID] = o.Actions.Download, o.Error.Code
	}
	for _, o := range objects {
		if actions[o.OID].Href == "" {
			return nil, statusError(cmp.Or(codes[o.OID], http.StatusNotFound))
		}
	}
	return actions, nil
}

// get returns the content at an action's address.
func (s *lfsServer) get(ctx context.Context, action lfsAction) (io.ReadCloser, error) {
	response, err := s.send(ctx, http.MethodGet, action, nil)
	if err != nil {
		return nil, err
	}
	return response.Body, nil
}
