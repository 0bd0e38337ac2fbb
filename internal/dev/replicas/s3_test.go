//go:build unix

package replicas

import (
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/stretchr/testify/require"
)

func TestBucketTakesALargeFile(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newS3Bucket(t)))
	_, err := s.db.Exec(`CREATE TABLE photos AS SELECT randomblob(20000000) AS photo`) // It is uploaded in parts.
	require.NoError(t, err)
	s.writeSettings(t, `deliver: { crm: { command: ["true"] } }`)

	s.mustRun(t, outlogProgram, "run", "--once")

	successor := s.newSuccessor(t)
	require.Equal(t, rowsOf(t, s.path(appFile))["photos"], rowsOf(t, successor.path(appFile))["photos"])
}

func TestBucketLeavesARequestUnanswered(t *testing.T) {
	t.Parallel()
	b, seen := newS3Bucket(t), &ledger{}
	s := newShop(t, newMachine(t, b))
	s.startOutlog(t, recordingTarget(t, seen))
	s.deliverOrder(t, seen)

	var hasHung atomic.Bool
	b.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Method == http.MethodGet && !hasHung.Swap(true) {
			<-r.Context().Done()
			return
		}
		server.ServeHTTP(w, r)
	})

	s.deliverOrder(t, seen)
	require.True(t, hasHung.Load())
}

func TestBucketRefusesDeletions(t *testing.T) {
	t.Parallel()
	b, seen := newS3Bucket(t), &ledger{}
	b.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.URL.Query().Has("delete") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		server.ServeHTTP(w, r)
	})
	s := newShop(t, newMachine(t, b))
	s.startOutlog(t, recordingTarget(t, seen))
	isReported := func() bool {
		output, _ := s.run(outlogProgram, "status")
		return strings.Contains(output, "its maintenance fails")
	}

	s.deliverOrder(t, seen)
	eventually(t, "status reports the maintenance", isReported)

	b.repair(t)
	eventually(t, "the maintenance works again", func() bool { return !isReported() })
	s.mustRun(t, outlogProgram, "restore", b.url(""), "--to", filepath.Join(t.TempDir(), "trial"))
}

func TestBucketWithObjectLock(t *testing.T) {
	t.Parallel()
	b, seen := newS3Bucket(t), &ledger{}
	_, err := b.sdk(t).DeleteBucket(t.Context(), &awss3.DeleteBucketInput{Bucket: new("bucket")})
	require.NoError(t, err)
	_, err = b.sdk(t).CreateBucket(t.Context(), &awss3.CreateBucketInput{Bucket: new("bucket"), ObjectLockEnabledForBucket: new(true)})
	require.NoError(t, err)

	// MinIO itself does not insist on the checksum, but it verifies one.
	b.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "" {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		server.ServeHTTP(w, r)
	})
	s := newShop(t, newMachine(t, b))
	_, err = s.db.Exec(`CREATE TABLE photos AS SELECT randomblob(6000000) AS photo`)
	require.NoError(t, err)

	s.startOutlog(t, recordingTarget(t, seen))
	s.deliverOrder(t, seen)

	for _, command := range []string{"status", "doctor"} {
		eventually(t, command+" names the lifecycle rule", func() bool {
			output, _ := s.run(outlogProgram, command)
			return strings.Contains(output, "NoncurrentVersionExpiration")
		})
	}
}

func TestBucketIsTriedByCheck(t *testing.T) {
	t.Parallel()
	b, seen := newS3Bucket(t), &ledger{}
	s := newShop(t, newMachine(t, b))
	s.startOutlog(t, recordingTarget(t, seen))
	s.deliverOrder(t, seen)

	require.NotContains(t, s.mustRun(t, outlogProgram, "check"), "trial")
	s.deliverOrder(t, seen)

	b.cutOff(t, "check")
	output, err := s.run(outlogProgram, "check")
	require.Error(t, err)
	require.Contains(t, output, "a trial object was refused")
}
