package copier

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/maintenance/replica"
)

// newEmptyBucket returns the storage of a server with TLS, which lists no objects.
func newEmptyBucket(t *testing.T) (*storage, *httptest.Server) {
	for name, value := range map[string]string{
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull, "AWS_PROFILE": "", caBundleVariable: "",
	} {
		t.Setenv(name, value)
	}

	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)

	query := url.Values{"endpoint": {server.URL}, "region": {"us-east-1"}}
	s := &storage{address: replica.Address{Bucket: "bucket", Path: "/shop", Query: query}}
	t.Cleanup(s.close)
	return s, server
}

func TestPrivateAuthority(t *testing.T) {
	t.Run("is trusted with AWS_CA_BUNDLE", func(t *testing.T) {
		s, server := newEmptyBucket(t)
		bundle := filepath.Join(t.TempDir(), "ca.pem")
		certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		require.NoError(t, os.WriteFile(bundle, certificate, 0o600))
		t.Setenv(caBundleVariable, bundle)

		_, err := s.listClaims(t.Context())

		require.NoError(t, err)
		require.Equal(t, bundle, os.Getenv(caBundleVariable))
	})

	t.Run("is refused without it", func(t *testing.T) {
		s, server := newEmptyBucket(t)
		_, err := s.client(t.Context(), claimsPath)
		require.NoError(t, err)

		_, err = (&http.Client{Transport: s.bucket.transport}).Get(server.URL) // The SDK would repeat this for seconds.

		require.ErrorContains(t, err, "certificate")
	})
}

func TestBucketRequestsPassTheStallGuard(t *testing.T) {
	s, _ := newEmptyBucket(t)
	_, err := s.client(t.Context(), claimsPath)
	require.NoError(t, err)

	require.IsType(t, stallGuard{}, httpClientOf(s.bucket.client("shop/claims")).Transport)
}

// slowLink is a transport that sends and receives one byte after each pause.
type slowLink struct{ sendPause, answerPause, receivePause time.Duration }

func (l slowLink) RoundTrip(request *http.Request) (*http.Response, error) {
	sent := slowReader{request: request, from: request.Body, pause: l.sendPause}
	if _, err := io.ReadAll(sent); err != nil {
		return nil, err
	}
	if _, err := (slowReader{request: request, from: strings.NewReader("x"), pause: l.answerPause}).Read(make([]byte, 1)); err != nil {
		return nil, err
	}

	received := slowReader{request: request, from: strings.NewReader("response"), pause: l.receivePause}
	return &http.Response{Body: io.NopCloser(received)}, nil
}

type slowReader struct {
	request *http.Request
	from    io.Reader
	pause   time.Duration
}

func (r slowReader) Read(p []byte) (int, error) {
	select {
	case <-time.After(r.pause):
		return r.from.Read(p[:1])
	case <-r.request.Context().Done():
		return 0, r.request.Context().Err()
	}
}

func TestStallGuard(t *testing.T) {
	const slow, stalled = stallTimeout - time.Second, stallTimeout + time.Second
	cases := []struct {
		name        string
		link        slowLink
		isCancelled bool
	}{
		{name: "slow but steady", link: slowLink{slow, slow, slow}},
		{name: "stalls while it sends", link: slowLink{sendPause: stalled}, isCancelled: true},
		{name: "gets no response", link: slowLink{answerPause: stalled}, isCancelled: true},
		{name: "stalls while it receives", link: slowLink{receivePause: stalled}, isCancelled: true},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				request := httptest.NewRequest("PUT", "/", strings.NewReader("request"))

				response, err := stallGuard{next: c.link, timeout: stallTimeout}.RoundTrip(request)
				if err == nil {
					defer response.Body.Close()
					time.Sleep(time.Hour) // A compaction may leave a response unread for long.
					_, err = io.ReadAll(response.Body)
				}

				require.Equal(t, c.isCancelled, err != nil, "%v", err)
			})
		})
	}
}
