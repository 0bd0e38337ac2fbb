//go:build unix

package replicas

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/benbjohnson/litestream"
	"github.com/benbjohnson/litestream/s3"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// bucket has a replica, and outlives the machines.
type bucket interface {
	// url returns the address of the replica, or of a path below it.
	url(below string) string
	// cutOff makes all requests for a name in the replica fail. Cutting off the claims stops every round.
	cutOff(t *testing.T, name string)
	repair(t *testing.T)
}

// These are the names in a replica.
const (
	appName    = "app.db"
	logName    = "log"
	claimsName = "claims"
)

// newBucket returns a bucket of MinIO if OUTLOG_TEST_MINIO names that program, and else a folder.
func newBucket(t *testing.T) bucket {
	if os.Getenv("OUTLOG_TEST_MINIO") != "" {
		return newS3Bucket(t)
	}
	return newFolder(t)
}

// folder is a replica on this machine. Each name in it is a link, which a fault redirects.
type folder string

const maxGenerations = 40

func newFolder(t *testing.T) folder {
	f := folder(t.TempDir())
	f.repair(t)
	return f
}

func (f folder) url(below string) string { return "file://" + filepath.Join(string(f), below) }

func (f folder) links(name string) (paths []string) {
	if name == claimsName {
		return []string{filepath.Join(string(f), name)}
	}
	for generation := 1; generation <= maxGenerations; generation++ {
		paths = append(paths, filepath.Join(string(f), strconv.Itoa(generation), name))
	}
	return paths
}

func (f folder) cutOff(t *testing.T, name string) {
	for _, link := range f.links(name) {
		redirect(t, link, os.DevNull)
	}
}

func (f folder) repair(t *testing.T) {
	for _, name := range []string{appName, logName, claimsName} {
		for _, link := range f.links(name) {
			require.NoError(t, os.MkdirAll(link+".data", 0o700))
			redirect(t, link, link+".data")
		}
	}
}

func redirect(t *testing.T, link, target string) {
	require.NoError(t, os.Symlink(target, link+".new"))
	require.NoError(t, os.Rename(link+".new", link))
}

// s3Bucket is a MinIO on loopback, behind a proxy that counts requests, and adds faults.
type s3Bucket struct {
	endpoint string
	requests atomic.Int64
	fault    atomic.Pointer[proxyFault]

	proxy    http.Handler
	silences atomic.Int64 // how often all open connections have gone silent
}

// proxyFault handles a request. It may pass it to the server.
type proxyFault func(w http.ResponseWriter, r *http.Request, server http.Handler)

// The keys are set for all processes by TestMain.
const s3Key, s3Secret = "test-key", "test-secret"

func newS3Bucket(t *testing.T) *s3Bucket {
	program := os.Getenv("OUTLOG_TEST_MINIO")
	if program == "" {
		testkit.RunsElsewhere(t, "OUTLOG_TEST_MINIO is not set; `.ci/full s3` runs this test")
	}

	dir, address := t.TempDir(), testkit.FreeAddress(t)
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "data", "bucket"), 0o700))
	startProcess(t, dir, "env", "MINIO_ROOT_USER="+s3Key, "MINIO_ROOT_PASSWORD="+s3Secret, "MINIO_BROWSER=off", "MINIO_UPDATE=off",
		program, "server", "--quiet", "--certs-dir", "certs", "--address", address, "data")
	eventually(t, "MinIO is ready", func() bool {
		response, err := http.Get("http://" + address + "/minio/health/cluster")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})

	server := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	server.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	b := &s3Bucket{}
	b.proxy = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b.requests.Add(1)
		if fault := b.fault.Load(); fault != nil {
			(*fault)(w, r, server)
		} else {
			server.ServeHTTP(w, r)
		}
	})
	b.listen(t, (*httptest.Server).Start)
	return b
}

// useHTTP2 gives the bucket another endpoint, with TLS.
func (b *s3Bucket) useHTTP2(t *testing.T) {
	b.listen(t, func(server *httptest.Server) {
		server.EnableHTTP2 = true
		server.StartTLS()
	})
	b.endpoint += "&skipVerify=true"
}

func (b *s3Bucket) listen(t *testing.T, start func(*httptest.Server)) {
	server := httptest.NewUnstartedServer(b.proxy)
	server.Listener = router{Listener: server.Listener, silences: &b.silences}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	start(server)
	t.Cleanup(server.Close)
	b.endpoint = server.URL
}

// router can forget its connections without a reset.
type router struct {
	net.Listener
	silences *atomic.Int64
}

func (r router) Accept() (net.Conn, error) {
	conn, err := r.Listener.Accept()
	return routedConn{Conn: conn, silences: r.silences, silencesBefore: r.silences.Load()}, err
}

type routedConn struct {
	net.Conn
	silences       *atomic.Int64
	silencesBefore int64
}

func (c routedConn) Write(p []byte) (int, error) {
	if c.silences.Load() > c.silencesBefore {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// sdk returns a client for the bucket's settings.
func (b *s3Bucket) sdk(t *testing.T) *awss3.Client {
	leaser, err := clientAt(t, b, "").(*s3.ReplicaClient).NewLeaser(t.Context())
	require.NoError(t, err)
	return leaser.Client().(*awss3.Client)
}

// clientAt returns Litestream's client for a path below the replica's address.
func clientAt(t *testing.T, b bucket, below string) litestream.ReplicaClient {
	client, err := litestream.NewReplicaClientFromURL(b.url(below))
	require.NoError(t, err)
	return client
}

func (b *s3Bucket) url(below string) string {
	return fmt.Sprintf("%s?endpoint=%s&region=us-east-1", strings.TrimSuffix("s3://bucket/shop/"+below, "/"), b.endpoint)
}

func (b *s3Bucket) setFault(fault proxyFault) { b.fault.Store(&fault) }
func (b *s3Bucket) repair(*testing.T)         { b.fault.Store(nil) }

// cutOff lets the server carry out each request, so a write that seems to fail has arrived.
func (b *s3Bucket) cutOff(_ *testing.T, name string) {
	b.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		key := r.URL.Path + "/" + r.URL.Query().Get("prefix")
		if !slices.Contains(strings.Split(key, "/"), name) {
			server.ServeHTTP(w, r)
			return
		}
		server.ServeHTTP(httptest.NewRecorder(), r)
		w.WriteHeader(http.StatusForbidden)
	})
}

// slowDown delays each request, and a write most, so that writes arrive after their machine was killed.
func (b *s3Bucket) slowDown() {
	b.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		time.Sleep(50 * time.Millisecond)
		if r.Method == http.MethodPut {
			time.Sleep(400 * time.Millisecond)
		}
		server.ServeHTTP(w, r)
	})
}
