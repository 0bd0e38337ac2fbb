package replica

import (
	"database/sql"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

const (
	testPageBytes  = 512
	testFrameBytes = frameHeaderBytes + testPageBytes
	testFilePages  = 3
	counterPage    = 2
)

// The generations of a -wal.
var (
	firstSalts = salts{7, 1001}
	nextSalts  = salts{8, 2002}
	laterSalts = salts{10, 3003}
)

func afterFrames(count int64) int64 { return walHeaderBytes + count*testFrameBytes }

// evidence is a database whose -wal and LTX files the test writes. A scripted Litestream has copied four frames of the
// first generation, and outlog has confirmed that.
type evidence struct {
	t          *testing.T
	path       string
	replica    *Replica
	litestream *testkit.FakeLitestream

	lastID   uint64
	restarts int
}

func newEvidence(t *testing.T) *evidence {
	e := &evidence{t: t, path: filepath.Join(testkit.RealTempDir(t), "app.db")}
	db, err := sql.Open("sqlite", e.path)
	require.NoError(t, err)
	_, err = db.Exec(`CREATE TABLE _litestream_seq (id)`)
	require.NoError(t, err)
	require.NoError(t, db.Close())

	e.replica, e.litestream = newReplica(t, e.path)
	e.litestream.Change(func(s *testkit.LitestreamState) { s.Files = []string{e.path} })
	e.writeWAL(firstSalts, firstSalts, firstSalts, firstSalts)
	e.copyFrames(firstSalts, 4, 1, 2, 3)
	require.NoError(t, e.confirm())
	return e
}

// writeWAL writes a -wal with one commit for each of the salts. The first one is also in its header.
func (e *evidence) writeWAL(frames ...salts) {
	putSalts := func(b []byte, s salts) {
		binary.BigEndian.PutUint32(b, s[0])
		binary.BigEndian.PutUint32(b[4:], s[1])
	}

	wal := make([]byte, afterFrames(int64(len(frames))))
	putSalts(wal[walSaltsOffset:], frames[0])
	for i, s := range frames {
		frame := wal[afterFrames(int64(i)):]
		binary.BigEndian.PutUint32(frame[frameCommitOffset:], testFilePages)
		putSalts(frame[frameSaltsOffset:], s)
	}
	require.NoError(e.t, os.WriteFile(e.path+"-wal", wal, 0o600))
}

// copyFrames writes the LTX file for the first frames of a generation.
func (e *evidence) copyFrames(s salts, frameCount int64, pages ...uint32) {
	e.lastID++
	startedAt := testkit.LitestreamState{Restarts: e.restarts}.StartedAt()
	require.NoError(e.t, testkit.LTX{
		ID: e.lastID, MadeAt: startedAt.Add(time.Second), Salts: s, Start: walHeaderBytes, End: afterFrames(frameCount),
		Pages: pages, PageBytes: testPageBytes, FilePages: testFilePages,
	}.Write(e.path))
	e.litestream.Change(func(s *testkit.LitestreamState) { s.LastID = e.lastID })
}

func (e *evidence) restartLitestream() {
	e.restarts++
	e.litestream.Change(func(s *testkit.LitestreamState) { s.Restarts = e.restarts })
}

// confirm runs a round as a new process of outlog would.
func (e *evidence) confirm() error {
	r := New(e.replica.db, e.replica.opts)
	defer r.Close()
	return r.confirm(e.t.Context(), e.path)
}

func TestProof(t *testing.T) {
	overwritten := []salts{nextSalts, nextSalts, nextSalts, nextSalts, nextSalts}
	cases := []struct {
		name    string
		happen  func(e *evidence)
		wantErr error
	}{
		{
			name:   "Litestream restarts within one generation",
			happen: func(e *evidence) { e.restartLitestream() },
		},
		{
			name: "one process reads both generations",
			happen: func(e *evidence) {
				e.writeWAL(overwritten...)
				e.copyFrames(nextSalts, 5, 3)
			},
		},
		{
			name: "no commit follows the last copied frame",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(nextSalts, firstSalts, firstSalts, firstSalts)
				e.copyFrames(nextSalts, 1, 3)
			},
		},
		{
			name: "Litestream has made the checkpoint itself",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(overwritten...)
				e.copyFrames(nextSalts, 5, counterPage)
			},
		},
		{
			name: "the new process copies the whole file",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(laterSalts, firstSalts, firstSalts, firstSalts, firstSalts)
				e.copyFrames(laterSalts, 1, 1, 2, 3)
			},
		},
		{
			name: "a commit follows the last copied frame",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(nextSalts, firstSalts, firstSalts, firstSalts, firstSalts)
				e.copyFrames(nextSalts, 1, counterPage)
			},
			wantErr: errSkipped,
		},
		{
			name: "one process has lost its read",
			happen: func(e *evidence) {
				e.writeWAL(nextSalts, firstSalts, firstSalts, firstSalts, firstSalts)
				e.copyFrames(nextSalts, 1, 3)
			},
			wantErr: errSkipped,
		},
		{
			name: "the tail is overwritten",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(overwritten...)
				e.copyFrames(nextSalts, 5, 3)
			},
			wantErr: errSkipped,
		},
		{
			name: "a whole generation is missing",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(laterSalts, firstSalts, firstSalts, firstSalts)
				e.copyFrames(laterSalts, 1, 3)
			},
			wantErr: errSkipped,
		},
		{
			name: "Litestream was stopped for the file",
			happen: func(e *evidence) {
				e.litestream.Change(func(s *testkit.LitestreamState) { s.Files = nil })
				require.ErrorIs(e.t, e.confirm(), errLacksFile)
				e.litestream.Change(func(s *testkit.LitestreamState) { s.Files = []string{e.path} })
				e.writeWAL(overwritten...)
				e.copyFrames(nextSalts, 5, 3)
			},
			wantErr: errSkipped,
		},
		{
			name: "the evidence has expired",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(nextSalts, firstSalts, firstSalts, firstSalts)
				e.lastID++
				e.copyFrames(nextSalts, 1, 3)
			},
			wantErr: errSkipped,
		},
		{
			name: "the new process has copied nothing of a new generation",
			happen: func(e *evidence) {
				e.restartLitestream()
				e.writeWAL(nextSalts)
			},
			wantErr: errUndecided,
		},
		{
			name:    "the folder is missing",
			happen:  func(e *evidence) { require.NoError(e.t, os.RemoveAll(platform.LitestreamFolder(e.path))) },
			wantErr: errFolder,
		},
		{
			name: "the folder is that of an earlier Litestream",
			happen: func(e *evidence) {
				e.copyFrames(firstSalts, 4, 3)
				e.restartLitestream()
				e.litestream.Change(func(s *testkit.LitestreamState) { s.LastID = 1 })
			},
			wantErr: errFolder,
		},
		{
			name: "the format is unknown",
			happen: func(e *evidence) {
				e.copyFrames(firstSalts, 4, 3)
				require.NoError(e.t, os.WriteFile(ltxPath(e.path, e.lastID), make([]byte, 200), 0o600))
			},
			wantErr: errFolder,
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			e := newEvidence(t)

			c.happen(e)

			require.ErrorIs(t, e.confirm(), c.wantErr)
			require.ErrorIs(t, e.confirm(), c.wantErr, "the next process agrees")
		})
	}
}

func TestDoubtLastsUntilAWholeCopy(t *testing.T) {
	e := newEvidence(t)
	e.restartLitestream()
	e.writeWAL(nextSalts, firstSalts, firstSalts, firstSalts, firstSalts)
	e.copyFrames(nextSalts, 1, 3)
	require.ErrorIs(t, e.confirm(), errSkipped)

	e.restartLitestream()
	e.writeWAL(nextSalts, nextSalts)
	e.copyFrames(nextSalts, 2, 3)
	require.ErrorIs(t, e.confirm(), errSkipped)

	e.copyFrames(nextSalts, 2, 1, 2, 3)
	require.NoError(t, e.confirm())
}
