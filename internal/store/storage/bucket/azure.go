package bucket

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/streaming"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	azblob "github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blockblob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"gocloud.dev/blob"
	"gocloud.dev/blob/azureblob"

	"github.com/datalayer/node-mounts/internal/usertext"
)

// The keys of the Secret.
const (
	azureKey = "AZURE_STORAGE_KEY"
	azureSAS = "AZURE_STORAGE_SAS_TOKEN"
)

const copyPollInterval = 500 * time.Millisecond

type azureCloud struct {
	bucket *blob.Bucket
	client *container.Client
}

func openAzure(ctx context.Context, a access) (*blob.Bucket, cloud, error) {
	client, err := azureClient(a)
	if err != nil {
		return nil, nil, err
	}
	bucket, err := azureblob.OpenBucket(ctx, client, nil)
	return bucket, azureCloud{bucket: bucket, client: client}, err
}

func azureClient(a access) (*container.Client, error) {
	const noRetries = -1
	address := cmp.Or(a.url.Endpoint, "https://"+a.url.StorageAccount+".blob.core.windows.net") + "/" + a.url.Bucket
	options := &container.ClientOptions{ClientOptions: azcore.ClientOptions{
		Transport: a.bucketHTTP, Retry: policy.RetryOptions{MaxRetries: noRetries},
	}}
	secret := a.secret
	if secret == nil {
		// Azure's default chain does not look at these two, but its command line tools do.
		secret = map[string]string{azureKey: usertext.Value(os.Getenv(azureKey)), azureSAS: usertext.Value(os.Getenv(azureSAS))}
	}
	switch {
	case secret[azureKey] != "":
		key, err := container.NewSharedKeyCredential(a.url.StorageAccount, secret[azureKey])
		if err != nil {
			return nil, permanentf("%s is not a key of a storage account: correct it in the store's credentials", azureKey)
		}
		return container.NewClientWithSharedKeyCredential(address, key, options)
	case secret[azureSAS] != "":
		return container.NewClientWithNoCredential(address+"?"+strings.TrimPrefix(secret[azureSAS], "?"), options)
	case a.secret != nil:
		return nil, incompleteSecret("the key " + azureKey + " or " + azureSAS)
	case !strings.HasPrefix(address, "https://"):
		return nil, permanentf("a workload identity needs TLS: use an https:// endpoint in store.url, or the credential %s or %s", azureSAS, azureKey)
	}
	chain, err := azidentity.NewDefaultAzureCredential(&azidentity.DefaultAzureCredentialOptions{
		ClientOptions: azcore.ClientOptions{Transport: a.tokenHTTP},
	})
	if err != nil {
		return nil, explainIdentity(response{})
	}
	return container.NewClient(address, azureTokens{chain}, options)
}

// azureTokens explains the errors of its source.
type azureTokens struct{ source azcore.TokenCredential }

func (t azureTokens) GetToken(ctx context.Context, options policy.TokenRequestOptions) (azcore.AccessToken, error) {
	token, err := t.source.GetToken(ctx, options)
	if refused, ok := errors.AsType[*azidentity.AuthenticationFailedError](err); ok && refused.RawResponse != nil {
		return token, explainIdentity(response{status: refused.RawResponse.StatusCode})
	}
	if err != nil {
		return token, explainIdentity(response{})
	}
	return token, nil
}

func azureResponse(err error) response {
	if failed, ok := errors.AsType[*azcore.ResponseError](err); ok {
		return response{status: failed.StatusCode, code: failed.ErrorCode}
	}
	return response{}
}

func (c azureCloud) put(ctx context.Context, o object) error {
	createOnly := &azblob.ModifiedAccessConditions{IfNoneMatch: new(azcore.ETagAny)}
	_, err := c.client.NewBlockBlobClient(o.key).Upload(ctx, streaming.NopCloser(o.open()), &blockblob.UploadOptions{
		AccessConditions:        &azblob.AccessConditions{ModifiedAccessConditions: createOnly},
		Metadata:                map[string]*string{creatorKey: &o.token},
		TransactionalValidation: azblob.TransferValidationTypeMD5(o.md5),
	})
	return err
}

// copy avoids the driver's Copy, which panics if a request fails while it waits for the copy.
func (c azureCloud) copy(ctx context.Context, from, to string) error {
	target := c.client.NewBlobClient(to)
	started, err := target.StartCopyFromURL(ctx, c.client.NewBlobClient(from).URL(), nil)
	if err != nil {
		return err
	}
	status := started.CopyStatus
	for status != nil && *status == azblob.CopyStatusTypePending {
		if err := wait(ctx, copyPollInterval); err != nil {
			return err
		}
		properties, err := target.GetProperties(ctx, nil)
		if err != nil {
			return asPermanent(explain(err))
		}
		status = properties.CopyStatus
	}
	if status == nil || *status != azblob.CopyStatusTypeSuccess {
		return transientf("the store's bucket did not complete the copy: try again")
	}
	return nil
}

func (c azureCloud) delete(ctx context.Context, key string) error { return c.bucket.Delete(ctx, key) }
