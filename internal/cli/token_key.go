package cli

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/util/keyutil"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

const (
	// tokenKeyField is the key in both the Secret and the ConfigMap.
	tokenKeyField = "key"
	tokenKeyBits  = 3072
	// minTokenKeyBits is the least that `node-mounts-sandbox runtime init` accepts.
	minTokenKeyBits = 2048
)

func newTokenKey() *cobra.Command {
	var f operationFlags
	var mustExist bool
	cmd := &cobra.Command{
		Use:   "token-key NAMESPACE/SECRET NAMESPACE/CONFIGMAP",
		Short: "Create a service's token key, and publish its public key",
		Long: `token-key creates a Secret with a new RSA key, unless the Secret exists, and writes the public key
into a ConfigMap. The chart runs it for each service, so you need it only for a pool of your own.

The private key opens every sandbox. Put the Secret into the service's namespace, which Node Mounts
must not serve, and the ConfigMap into that of the sandboxes.`,
		Example: `  node-mounts token-key coding-agent/sandbox-token-key datalayer-runtimes/sandbox-public-key`,
		Args:    cmdline.ArgsBetween(2, 2, "a NAMESPACE/SECRET and a NAMESPACE/CONFIGMAP"),
		RunE: func(cmd *cobra.Command, args []string) error {
			secret, secretErr := namespacedName(args[0])
			configMap, configMapErr := namespacedName(args[1])
			if err := errors.Join(secretErr, configMapErr); err != nil {
				return cmdline.Usage(err, "")
			}
			if secret.Namespace == configMap.Namespace {
				return cmdline.Usage(errors.New("every node could read a private key in the sandboxes' namespace"), "put the Secret into the service's namespace")
			}
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				key, err := o.ensureTokenKey(ctx, secret, mustExist)
				if err != nil {
					return err
				}
				return o.publishKey(ctx, configMap, &key.PublicKey)
			})
		},
	}
	cmd.Flags().BoolVar(&mustExist, "must-exist", false, "fail if the Secret does not exist")
	f.addServerFlags(cmd)
	f.addTimeoutFlag(cmd, defaultWait)
	return cmd
}

func namespacedName(arg string) (metav1.ObjectMeta, error) {
	namespace, name, _ := strings.Cut(arg, "/")
	if namespace == "" || name == "" {
		return metav1.ObjectMeta{}, fmt.Errorf("%.80q is not of the form NAMESPACE/NAME", arg)
	}
	return metav1.ObjectMeta{Namespace: namespace, Name: name}, nil
}

// ensureTokenKey never changes an existing Secret, because running sandboxes depend on its key.
func (o *operation) ensureTokenKey(ctx context.Context, name metav1.ObjectMeta, mustExist bool) (*rsa.PrivateKey, error) {
	secret, err := o.core.Secrets(name.Namespace).Get(ctx, name.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) && !mustExist {
		secret, err = o.createTokenKey(ctx, name)
	}
	if err != nil {
		return nil, fmt.Errorf("prepare the token key %s/%s: %w", name.Namespace, name.Name, err)
	}
	parsed, _ := keyutil.ParsePrivateKeyPEM(secret.Data[tokenKeyField]) // the next error says more
	key, isRSA := parsed.(*rsa.PrivateKey)
	if !isRSA || key.N.BitLen() < minTokenKeyBits {
		return nil, cmdline.WithHint(fmt.Errorf("the Secret %s/%s has no unencrypted RSA key of at least %d bits", name.Namespace, name.Name, minTokenKeyBits),
			"put the output of `openssl genrsa 3072` into its entry named "+tokenKeyField)
	}
	return key, nil
}

func (o *operation) createTokenKey(ctx context.Context, name metav1.ObjectMeta) (*corev1.Secret, error) {
	key, err := rsa.GenerateKey(rand.Reader, tokenKeyBits)
	if err != nil {
		return nil, err
	}
	text, err := keyutil.MarshalPrivateKeyToPEM(key)
	if err != nil {
		return nil, err
	}
	secrets := o.core.Secrets(name.Namespace)
	secret, err := secrets.Create(ctx, &corev1.Secret{ObjectMeta: name, Data: map[string][]byte{tokenKeyField: text}}, metav1.CreateOptions{})
	if apierrors.IsAlreadyExists(err) { // two services of one namespace share the key
		return secrets.Get(ctx, name.Name, metav1.GetOptions{})
	}
	if err == nil {
		fmt.Fprintf(o.out, "created the token key in secret/%s\n", name.Name)
	}
	return secret, err
}

func (o *operation) publishKey(ctx context.Context, name metav1.ObjectMeta, key *rsa.PublicKey) error {
	encoded, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: keyutil.PublicKeyBlockType, Bytes: encoded})
	configMap := &corev1.ConfigMap{ObjectMeta: name, Data: map[string]string{tokenKeyField: string(text)}}
	configMaps := o.core.ConfigMaps(name.Namespace)
	_, err = configMaps.Update(ctx, configMap, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = configMaps.Create(ctx, configMap, metav1.CreateOptions{})
	}
	if err != nil {
		return fmt.Errorf("write the public key %s/%s: %w", name.Namespace, name.Name, err)
	}
	fmt.Fprintf(o.out, "wrote the public key to configmap/%s\n", name.Name)
	return nil
}
