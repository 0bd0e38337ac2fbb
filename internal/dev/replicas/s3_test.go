//go:build unix

package replicas

import (
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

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
