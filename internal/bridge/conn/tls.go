package conn

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"

	"github.com/datalayer/node-mounts/internal/usertext"
)

// NewHTTPClient returns a client that trusts the PEM certificates in caFile in addition to the
// system's. If caFile is empty it returns nil, which [Dial] treats as the default client.
func NewHTTPClient(caFile string) (*http.Client, error) {
	if caFile == "" {
		return nil, nil //nolint:nilnil // nil selects the default client
	}
	pem, err := usertext.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("read --relay-ca-file: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		return nil, fmt.Errorf("read the system's certificates: %w", err)
	}
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("--relay-ca-file: no certificate found in %s", caFile)
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	return &http.Client{Transport: transport}, nil
}
