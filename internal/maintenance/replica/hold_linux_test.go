package replica

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// heldFile is an application's file whose -wal a Litestream has read before it went absent.
type heldFile struct {
	t          *testing.T
	path       string
	app        *sql.DB
	replica    *Replica
	litestream *testkit.FakeLitestream
}

func newHeldFile(t *testing.T) *heldFile {
	if !canHoldWAL() {
		t.Skip("this build or kernel has no open file description locks")
	}
	h := &heldFile{t: t, path: filepath.Join(testkit.RealTempDir(t), "app.db")}
	var err error
	h.app, err = sql.Open("sqlite", h.path+"?_pragma=journal_mode(wal)&_pragma=synchronous(0)")
	require.NoError(t, err)
	t.Cleanup(func() { _ = h.app.Close() })
	h.exec(`CREATE TABLE scans (image)`)

	whole := testkit.LTX{ID: 1, MadeAt: time.Now(), Salts: h.salts(), Pages: []uint32{1}, FilePages: 1}
	require.NoError(t, whole.Write(h.path))
	h.replica, h.litestream = newReplica(t, h.path)
	h.litestream.Change(func(s *testkit.LitestreamState) {
		*s = testkit.LitestreamState{Files: []string{h.path}, LastID: 1, IsAbsent: true}
	})
	require.ErrorIs(t, h.replica.upload(h.replica.files[1]), errAbsent)
	return h
}

func (h *heldFile) exec(statement string) {
	_, err := h.app.Exec(statement)
	require.NoError(h.t, err)
}

func (h *heldFile) salts() salts {
	wal, err := os.ReadFile(h.path + "-wal")
	require.NoError(h.t, err)
	return saltsIn(wal[walSaltsOffset:])
}

func (h *heldFile) awaitRelease() {
	require.Eventually(h.t, func() bool { return !platform.IsDatabaseUsed(h.path) }, testkit.Limit, 5*time.Millisecond)
}

func TestWALIsHeldWhileLitestreamIsAbsent(t *testing.T) {
	const checkpointAndWrite = `PRAGMA wal_checkpoint(PASSIVE); INSERT INTO scans VALUES (1)`

	t.Run("until it has uploaded again", func(t *testing.T) {
		h := newHeldFile(t)
		before := h.salts()

		h.exec(checkpointAndWrite)
		h.exec(checkpointAndWrite)
		require.Equal(t, before, h.salts())

		h.litestream.Change(func(s *testkit.LitestreamState) { s.IsAbsent = false })
		require.Eventually(t, func() bool {
			return h.replica.upload(h.replica.files[1]) == nil && !platform.IsDatabaseUsed(h.path)
		}, testkit.Limit, 5*time.Millisecond)
		h.exec(checkpointAndWrite)
		require.NotEqual(t, before, h.salts())
	})

	t.Run("until the -wal is too large", func(t *testing.T) {
		h := newHeldFile(t)
		require.True(t, platform.IsDatabaseUsed(h.path))

		require.NoError(t, os.Truncate(h.path+"-wal", maxHeldWALBytes+1))

		h.awaitRelease()
	})
}
