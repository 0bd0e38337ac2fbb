package replicas

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/stretchr/testify/require"
	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
)

// situations are what operators, applications and stores do. They take longer than the disturbances, so each happens once.
var situations = map[string]func(*business){
	"a copy for staging":               (*business).copyForStaging,
	"a move by copying":                (*business).moveByCopying,
	"two deploys on empty volumes":     (*business).deployTwice,
	"an expired key":                   (*business).expireKey,
	"a damaged object":                 (*business).damageObject,
	"a bucket with versions":           (*business).keepVersions,
	"silent connections":               (*business).silenceConnections,
	"an export":                        (*business).export,
	"a checkpoint":                     (*business).truncateWAL,
	"a takeover during a log's upload": func(b *business) { b.takeOverDuringUpload(logName) },
	"a takeover during an upload":      func(b *business) { b.takeOverDuringUpload(b.ordersName) },
}

// liveWithEarlierRelease lets the outlog that OUTLOG_TEST_EARLIER names begin the replica. Package released has a
// recorded one.
func (b *business) liveWithEarlierRelease() {
	earlier := os.Getenv("OUTLOG_TEST_EARLIER")
	if earlier == "" || b.commands[0][0] != outlogProgram {
		return
	}

	b.commands[0][0] = earlier
	b.start()
	for range 5 {
		b.awaitOrders()
	}
	b.killAll()
	b.commands[0][0] = outlogProgram
}

// copyRefused stops the machine, and returns a copy of its folder, whose start it has seen to be refused.
func (b *business) copyRefused() *machine {
	b.processes[0].stop(b.t)
	b.killAll()
	copied := b.newNeighbour()
	require.NoError(b.t, os.CopyFS(copied.dir, os.DirFS(b.dir)))

	output, err := copied.run(slices.Concat([]string{"timeout", "60"}, b.commands[0])...)
	require.Error(b.t, err)
	require.Contains(b.t, output, "this log is a copy of")
	return copied
}

func (b *business) copyForStaging() {
	staging := b.copyRefused()
	b.start()
	require.NoError(b.t, os.RemoveAll(staging.dir))
}

func (b *business) moveByCopying() {
	moved := b.copyRefused()
	require.NoError(b.t, os.RemoveAll(b.dir))
	b.machine = moved
	b.start()
}

// deployTwice checks that the state from before stays restorable, although each restore begins a generation.
func (b *business) deployTwice() {
	t := b.t
	confirmed := b.confirmed.events("order")
	time.Sleep(2 * time.Second)
	before := time.Now().Format(time.RFC3339)
	time.Sleep(time.Second)

	for range 2 {
		b.killAll()
		old := b.machine
		b.machine = b.newNeighbour()
		b.restoreFrom(t, old, "--if-missing")
		require.NoError(t, os.RemoveAll(old.dir))
		b.start()
		b.awaitOrders()
	}

	trial := filepath.Join(t.TempDir(), "trial")
	b.mustRun(t, outlogProgram, "restore", b.bucket.url(""), "--to", trial, "--at", before)
	b.requireOrdersIn(filepath.Join(trial, b.ordersName), confirmed)
}

// expireKey waits until the local copies stop growing, although the load continues.
func (b *business) expireKey() {
	b.bucket.cutOff(b.t, claimsName)
	defer b.bucket.repair(b.t)

	var lastSize int64
	eventually(b.t, "the local copies stop growing", func() bool {
		time.Sleep(3 * time.Second)
		size, _ := platform.DiskUsage(b.path(logFile + ".replica"))
		growth := size - lastSize
		lastSize = size
		return growth < 100_000
	})
}

// damageObject changes a bit of a recent upload, whose local copy is gone. The next compaction then reads it.
func (b *business) damageObject() {
	t := b.t
	b.awaitOrders()
	b.processes[0].stop(t)
	copies, err := filepath.Glob(b.path(logFile + ".replica/*/*/" + b.ordersName + "/ltx/0/*.ltx"))
	require.NoError(t, err)
	for _, path := range copies[:len(copies)-1] {
		require.NoError(t, os.Remove(path))
	}

	generation := regexp.MustCompile(`(\d+)/[^/]+/ltx/0/[^/]+$`).FindStringSubmatch(copies[0])[1]
	client := clientAt(t, b.bucket, generation+"/"+b.ordersName)
	iterator, err := client.LTXFiles(t.Context(), 0, 0, false)
	require.NoError(t, err)
	uploads, err := ltx.SliceFileIterator(iterator)
	require.NoError(t, err)
	upload := uploads[len(uploads)-2]

	body, err := client.OpenLTXFile(t.Context(), 0, upload.MinTXID, upload.MaxTXID, 0, 0)
	require.NoError(t, err)
	defer body.Close()
	content, err := io.ReadAll(body)
	require.NoError(t, err)
	content[len(content)-1] ^= 1
	_, err = client.WriteLTXFile(t.Context(), 0, upload.MinTXID, upload.MaxTXID, bytes.NewReader(content))
	require.NoError(t, err)

	b.restartOutlog()
	b.awaitOrders()
	require.NoError(t, os.Remove(b.loadFile))
	eventually(t, "a restore works again", func() bool {
		time.Sleep(5 * time.Second)
		_, err := b.run(outlogProgram, "restore", b.bucket.url(""), "--to", filepath.Join(t.TempDir(), "trial"))
		return err == nil
	})
	b.requireConfirmedOrders()
}

func (b *business) keepVersions() {
	s3, isS3 := b.bucket.(*s3Bucket)
	if !isS3 {
		return
	}
	_, err := s3.sdk(b.t).PutBucketVersioning(b.t.Context(), &awss3.PutBucketVersioningInput{
		Bucket:                  new("bucket"),
		VersioningConfiguration: &types.VersioningConfiguration{Status: types.BucketVersioningStatusEnabled},
	})
	require.NoError(b.t, err)
}

// silenceConnections waits out what was in flight, so that the next orders need a new connection.
func (b *business) silenceConnections() {
	if s3, isS3 := b.bucket.(*s3Bucket); isS3 {
		s3.silences.Add(1)
		time.Sleep(2 * time.Second)
	}
}

// export keeps a read open across a restart, whose comparison then finds a long -wal.
func (b *business) export() {
	db := openDatabase(b.t, b.path(b.files[b.ordersName]))
	defer db.Close()
	_, err := db.Exec(`BEGIN; SELECT count(*) FROM orders`)
	require.NoError(b.t, err)

	b.awaitOrders()
	b.kill()
	b.awaitOrders()
	b.requireConfirmedOrders()
}

func (b *business) truncateWAL() {
	db := openDatabase(b.t, b.path(b.files[b.ordersName]))
	defer db.Close()

	// A checkpoint gives up at once while another connection makes one.
	eventually(b.t, "the checkpoint succeeds", func() bool {
		var isBusy bool
		require.NoError(b.t, db.QueryRow(`PRAGMA wal_checkpoint(TRUNCATE)`).Scan(&isBusy, new(int), new(int)))
		return !isBusy
	})
	b.requireConfirmedOrders()
}

// takeOverDuringUpload restores elsewhere while the other file's uploads are ahead. In a bucket, the delayed upload
// arrives at some time during the restore.
func (b *business) takeOverDuringUpload(name string) {
	s3, isS3 := b.bucket.(*s3Bucket)
	if !isS3 {
		b.bucket.cutOff(b.t, name)
		time.Sleep(time.Second)
		b.replaceMachine()
		return
	}

	arrivesAt := time.Now().Add(time.Second + time.Duration(b.random.IntN(500))*time.Millisecond)
	s3.setFault(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/"+name+"/") {
			time.Sleep(time.Until(arrivesAt))
		}
		server.ServeHTTP(w, r)
	})
	time.Sleep(time.Second)
	b.replaceMachine()
}
