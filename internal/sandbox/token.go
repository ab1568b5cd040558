package sandbox

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/usertext"
)

const (
	// tokenMessagePrefix distinguishes the encrypted token from the termination messages of other init containers.
	tokenMessagePrefix = "sandboxd-token:"
	tokenBytes         = 32
	minKeyBits         = 2048
)

// podToken contains the two public forms of a Pod's bearer token. The token itself is stored nowhere.
type podToken struct {
	// digest is the value of sandboxd's --auth-token-sha256.
	digest string
	// message is the token, encrypted for the service. node_mounts/sandboxes/_token.py decrypts it.
	message string
}

// newPodToken creates a random token, and encrypts it with the public key in keyFile.
func newPodToken(keyFile, podUID string) (podToken, error) {
	// kubelet passes $(POD_UID) as it is if that variable is not defined.
	isUID := len(podUID) == 36 && strings.Trim(podUID, "0123456789abcdef-") == ""
	if !isUID {
		return podToken{}, cmdline.Usage(fmt.Errorf("--pod-uid %q is not a UID", podUID), "pass a variable whose fieldRef is metadata.uid")
	}
	key, err := readPublicKey(keyFile)
	if err != nil {
		return podToken{}, cmdline.Usage(fmt.Errorf("read the service's public key: %w", err),
			"create the ConfigMap that the Pod mounts at --public-key-file: repeat `helm upgrade`, or run `node-mounts token-key`")
	}
	random := make([]byte, tokenBytes)
	rand.Read(random)
	// Without the UID in the label, another Pod could publish this message as its own, and receive the token from the service.
	encrypted, err := rsa.EncryptOAEP(sha256.New(), rand.Reader, key, random, []byte("sandboxd "+podUID))
	if err != nil {
		return podToken{}, fmt.Errorf("encrypt the token: %w", err)
	}
	digest := sha256.Sum256([]byte(hex.EncodeToString(random)))
	return podToken{digest: hex.EncodeToString(digest[:]), message: tokenMessagePrefix + base64.StdEncoding.EncodeToString(encrypted)}, nil
}

func readPublicKey(file string) (*rsa.PublicKey, error) {
	text, err := usertext.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if strings.Contains(string(text), "PRIVATE KEY") {
		return nil, errors.New("the file contains a private key, which must not be in the pool's namespace, so create a new key pair")
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, errors.New("the file is not in the PEM format")
	}
	parsed, err := x509.ParsePKIXPublicKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	key, isRSA := parsed.(*rsa.PublicKey)
	if !isRSA || key.N.BitLen() < minKeyBits {
		return nil, fmt.Errorf("it is not an RSA key of at least %d bits", minKeyBits)
	}
	return key, nil
}
