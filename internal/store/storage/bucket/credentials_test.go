package bucket

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/savedtext"
	"github.com/datalayer/node-mounts/test/storetest"
)

func testLeastRights(s onMinIO) {
	dir := s.TempDir()
	keys := s.minio.Session(s, fmt.Sprintf(`{"Version": "2012-10-17", "Statement": [
		{"Effect": "Allow", "Resource": "arn:aws:s3:::%[1]s/%[2]s/*", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]},
		{"Effect": "Allow", "Resource": "arn:aws:s3:::%[1]s", "Action": ["s3:ListBucket"]}]}`, storetest.Bucket, s.prefix))
	keys[awsKeyID] = string(savedtext.Notepad(keys[awsKeyID]))
	keys[awsSecretKey] = string(savedtext.PowerShell(keys[awsSecretKey]))
	storetest.WriteSecret(s, dir, keys)
	s.bucket = open(s, s.front.URL(s.prefix), Options{CredentialsDir: dir})
	must(s, s.bucket.Probe(s.Context()))
	s.write("file", make([]byte, largeSize))
	must(s, s.bucket.Copy(s.Context(), "file", "copy"))

	_, err := storage.ReadFile(s.Context(), open(s, s.front.URL("other"), Options{CredentialsDir: dir}), "missing", 1)
	expectFailure(s.T, "ReadAt", err, "HTTP 403 AccessDenied")
}

func testRotation(s onMinIO) {
	dir := filepath.Join(s.TempDir(), "secret")
	s.bucket = open(s, s.front.URL(s.prefix), Options{CredentialsDir: dir})
	expectEveryCallFails(s.T, s.bucket, "missing or incomplete")
	must(s, os.Mkdir(dir, 0o755))
	storetest.WriteSecret(s, dir, map[string]string{awsKeyID: "unknown", awsSecretKey: "unknown"})
	expectEveryCallFails(s.T, s.bucket, "HTTP 403")

	// A request that is denied while the Secret changes is repeated with the new one.
	first, second := s.minio.Session(s, ""), s.minio.Session(s, "")
	s.front.SetFaults(func(storetest.Request) storetest.Fault {
		s.front.SetFaults(storetest.NoFaults)
		storetest.WriteSecret(s, dir, first)
		return storetest.None
	})
	s.write("small", nil)

	// A file that was begun earlier is uploaded with the new credentials.
	w := s.start("large", make([]byte, largeSize))
	storetest.WriteSecret(s, dir, second)
	s.front.SetFaults(func(r storetest.Request) storetest.Fault {
		if r.Operation == "PutObject" && !strings.Contains(r.Header.Get("Authorization"), second[awsKeyID]) {
			s.Error("the upload was sent with the old key")
		}
		return storetest.None
	})
	must(s, w.Commit())
	s.expectContent("large", make([]byte, largeSize))
}

// startTLS returns the server's URL, and its CA in PEM.
func startTLS(t *testing.T, handler http.HandlerFunc) (url, ca string) {
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // some clients refuse the certificate
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.URL, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

// serveTLS returns the URL of the same store behind a proxy with TLS.
func (s subject) serveTLS(proxy http.HandlerFunc) (url, ca string) {
	endpoint, ca := startTLS(s.T, proxy)
	return strings.Replace(s.front.URL(s.prefix), s.front.Endpoint, endpoint, 1), ca
}

func testCA(s onMinIO) {
	url, ca := s.serveTLS(s.front.ServeHTTP)
	options := Options{CredentialsDir: s.server.CredentialsDir(s)}
	expectEveryCallFails(s.T, open(s, url, options), "put its CA into store.caConfigMap")
	dir := s.TempDir()
	options.CAFile = filepath.Join(dir, "ca.crt")
	s.bucket = open(s, url, options)
	expectEveryCallFails(s.T, s.bucket, "is missing or unreadable")
	storetest.WriteSecret(s, dir, map[string]string{"ca.crt": "text"})
	expectEveryCallFails(s.T, s.bucket, "no certificate")
	storetest.WriteSecret(s, dir, map[string]string{"ca.crt": ca})
	s.write("file", nil)
}

func TestAnIncompleteSecretNeverFallsBackToOtherCredentials(t *testing.T) {
	t.Setenv(awsKeyID, "of-the-node")
	t.Setenv(awsSecretKey, "of-the-node")
	t.Setenv(azureSAS, "sig=of-the-node")
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("got a request for %s", r.URL) }))
	defer server.Close()
	dir := t.TempDir()
	storetest.WriteSecret(t, dir, map[string]string{awsKeyID: "id", awsSecretKey: "\n", googleKey: `{"type": "authorized_user"}`})
	for url, key := range map[string]string{"s3://acme?": awsSecretKey, "gs://acme?": googleKey, "azblob://acme?storage_account=acme&": azureKey} {
		expectEveryCallFails(t, open(t, url+"endpoint="+server.URL, Options{CredentialsDir: dir}), key)
	}
}

// TestAWebIdentityIsRenewed plays Amazon's STS, whose credentials here are always about to expire.
func TestAWebIdentityIsRenewed(t *testing.T) {
	var signedBy atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch token := r.PostFormValue("WebIdentityToken"); token {
		case "":
			signedBy.Store(r.Header.Get("Authorization"))
			w.WriteHeader(http.StatusNoContent)
		case "revoked":
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, "<ErrorResponse><Error><Code>NoSuchKey</Code><Message>arn:aws:iam::1:role/a</Message></Error></ErrorResponse>")
		default:
			fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
				<AccessKeyId>key-of-%s</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>%s</Expiration>
				</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, token, time.Now().Add(time.Minute).UTC().Format(time.RFC3339))
		}
	}))
	defer server.Close()
	dir := t.TempDir()
	for name, value := range map[string]string{
		awsKeyID: "", awsSecretKey: "", "AWS_PROFILE": "", "AWS_ENDPOINT_URL_STS": server.URL,
		"AWS_ROLE_ARN": "arn:aws:iam::1:role/a", "AWS_WEB_IDENTITY_TOKEN_FILE": filepath.Join(dir, "token"),
	} {
		t.Setenv(name, value)
	}
	b := open(t, "s3://acme?endpoint="+server.URL, Options{})
	expectEveryCallFails(t, b, "check the workload identity")
	for _, token := range []string{"first", "second"} {
		storetest.WriteSecret(t, dir, map[string]string{"token": token})
		must(t, b.Delete(t.Context(), "file"))
		if got := signedBy.Load().(string); !strings.Contains(got, "key-of-"+token) {
			t.Errorf("with the %s token, the request has the authorization %q", token, got)
		}
	}
	storetest.WriteSecret(t, dir, map[string]string{"token": "revoked"})
	// The SDK keeps using credentials that it cannot renew, so this needs a new client.
	expectEveryCallFails(t, open(t, "s3://acme?endpoint="+server.URL, Options{}), "the identity provider responded with HTTP 404")
}

// googleKeyFor returns the key of a service account that gets its tokens from tokenURL.
func googleKeyFor(t *testing.T, tokenURL string) string {
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	must(t, err)
	encoded, err := json.Marshal(map[string]string{
		"type": "service_account", "client_email": "HUNTER2@acme.example", "token_uri": tokenURL,
		"private_key": string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})),
	})
	must(t, err)
	return string(encoded)
}

// TestNoErrorQuotesACredential has a server that checks that it gets the credential, and echoes it wherever it can.
func TestNoErrorQuotesACredential(t *testing.T) {
	t.Parallel()
	const credential = "HUNTER2"
	endpoint, ca := startTLS(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/token" {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"access_token": %q, "token_type": "Bearer", "expires_in": 3600}`, credential)
			return
		}
		request := fmt.Sprint(r.URL, r.Header)
		if !strings.Contains(request, credential) && r.URL.Path != "/refused" {
			t.Errorf("the request lacks the credential: %s", request)
		}
		if strings.Contains(request, "dropped") {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("X-Ms-Error-Code", credential)
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%[1]s</Message></Error>", credential)
	})
	const azure = "azblob://acme?storage_account=acme&"
	for _, c := range []struct {
		url    string
		secret map[string]string
	}{
		{"s3://acme?", map[string]string{awsKeyID: credential, awsSecretKey: credential, awsSessionToken: credential}},
		{"s3://acme?", map[string]string{awsKeyID: credential + "\n1", awsSecretKey: credential}},
		{"gs://acme?", map[string]string{googleKey: googleKeyFor(t, endpoint+"/token")}},
		{"gs://acme?", map[string]string{googleKey: googleKeyFor(t, endpoint+"/refused")}},
		{"gs://acme?", map[string]string{googleKey: credential}},
		{azure, map[string]string{azureSAS: "?sv=1&sig=" + credential}},
		{azure, map[string]string{azureSAS: "sig=" + credential + "\x01"}},
		{azure, map[string]string{azureKey: credential + "!"}},
	} {
		dir := t.TempDir()
		c.secret["ca.crt"] = ca
		storetest.WriteSecret(t, dir, c.secret)
		b := open(t, c.url+"endpoint="+endpoint, Options{CredentialsDir: dir, CAFile: filepath.Join(dir, "ca.crt")})
		for _, name := range []string{"denied", "dropped"} {
			_, readErr := storage.ReadFile(t.Context(), b, name, 1)
			_, listErr := b.List(t.Context(), name)
			for _, err := range []error{readErr, listErr, b.Copy(t.Context(), name, name), b.Delete(t.Context(), name)} {
				expectFailure(t, c.url, err, "store")
				if text := fmt.Sprintf("%+v", err); strings.Contains(text, credential) || strings.Contains(text, "127.0.0.1") {
					t.Errorf("%s: the error quotes the request: %s", c.url, text)
				}
			}
		}
	}
}
