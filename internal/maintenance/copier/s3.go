package copier

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"strings"
	"sync"

	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/benbjohnson/litestream/s3"

	"outlog/internal/maintenance/replica"
)

// caBundleVariable names a file with the authorities that the bucket's certificate is checked against.
const caBundleVariable = "AWS_CA_BUNDLE"

// bucket is Litestream's client of S3, with a transport that cancels stalled requests and knows AWS_CA_BUNDLE.
// Litestream has no option for either, so this file reaches into its client. s3_test.go checks that each release
// still allows that.
type bucket struct {
	template  *s3.ReplicaClient // initialized, and never used itself
	transport *http.Transport
}

// openBucket makes a request only if the address has neither a region nor an endpoint.
func openBucket(ctx context.Context, address replica.Address) (*bucket, error) {
	client, err := s3.NewReplicaClientFromURL("s3", address.Bucket, "", address.Query, nil)
	if err != nil {
		return nil, err
	}
	template := client.(*s3.ReplicaClient)
	template.SetLogger(silent)

	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	authorities, err := initClient(ctx, template)
	if err != nil {
		return nil, err
	}

	httpClient := httpClientOf(template)
	transport := httpClient.Transport.(*http.Transport)
	if authorities != nil && !template.SkipVerify {
		transport.TLSClientConfig = &tls.Config{RootCAs: authorities}
	}
	httpClient.Transport = stallGuard{next: transport, timeout: stallTimeout}
	return &bucket{template: template, transport: transport}, nil
}

// httpClientOf returns what an initialized client sends its requests with.
func httpClientOf(client *s3.ReplicaClient) *http.Client {
	sdkClient := (*awss3.Client)(reflect.ValueOf(client).Elem().FieldByName("s3").UnsafePointer())
	return sdkClient.Options().HTTPClient.(*http.Client)
}

// client returns the client for a path in the bucket. All share the template's connections and credentials.
func (b *bucket) client(path string) *s3.ReplicaClient {
	client := new(s3.ReplicaClient)
	reflect.ValueOf(client).Elem().Set(reflect.ValueOf(b.template).Elem())
	client.Path = strings.TrimPrefix(path, "/")
	return client
}

// environmentMu is held while initClient reads or hides AWS_CA_BUNDLE.
var environmentMu sync.Mutex

// initClient initializes a client, and returns the authorities of AWS_CA_BUNDLE, or nil. The SDK refuses Litestream's
// transport while that variable is set, so it is unset for this call, which then makes no request.
func initClient(ctx context.Context, client *s3.ReplicaClient) (*x509.CertPool, error) {
	environmentMu.Lock()
	bundle := os.Getenv(caBundleVariable)
	if bundle == "" {
		environmentMu.Unlock()
		return nil, client.Init(ctx)
	}
	defer environmentMu.Unlock()

	certificates, err := os.ReadFile(bundle)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", caBundleVariable, err)
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(certificates) {
		return nil, fmt.Errorf("%s has no certificate; set %s to a PEM file", bundle, caBundleVariable)
	}

	if client.Endpoint == "" {
		client.Region = cmp.Or(client.Region, os.Getenv("AWS_REGION"))
	}
	if client.Endpoint == "" && client.Region == "" {
		return nil, errors.New("with " + caBundleVariable + ", the bucket's region cannot be looked up; set AWS_REGION")
	}

	if err := os.Unsetenv(caBundleVariable); err != nil {
		return nil, err
	}
	initErr := client.Init(ctx)
	return authorities, errors.Join(initErr, os.Setenv(caBundleVariable, bundle))
}
