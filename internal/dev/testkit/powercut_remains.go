package testkit

import (
	"bytes"
	"database/sql"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Remains is a state in which a power cut can leave the -wal and the -shm of an SQLite file.
type Remains struct {
	Name string
	wal  walRemains
	shm  shmRemains
}

// walRemains turns a -wal whose last transaction is not synced into what reaches the disk.
type walRemains struct {
	name      string
	hasCommit bool // An earlier, synced transaction is still in the -wal.
	cut       func(wal []byte) []byte
}

// shmRemains does the same for the -shm. A nil result means that the file is missing.
type shmRemains struct {
	name string
	cut  func(shm []byte) []byte
}

const (
	walHeaderSize = 32
	walFrameSize  = 24 + 4096
)

func keepFirst(n int) func([]byte) []byte {
	return func(file []byte) []byte { return file[:n] }
}

func dropLast(n int) func([]byte) []byte {
	return func(file []byte) []byte { return file[:len(file)-n] }
}

func overwrite(from, to int, value byte) func([]byte) []byte {
	return func(file []byte) []byte {
		return slices.Concat(file[:from], bytes.Repeat([]byte{value}, to-from), file[to:])
	}
}

func zeroFrom(offset int) func([]byte) []byte {
	return func(file []byte) []byte { return overwrite(offset, len(file), 0)(file) }
}

// AllRemains returns each combination of a -wal and a -shm.
func AllRemains() (all []Remains) {
	wals := []walRemains{
		{name: "no header", cut: keepFirst(0)},
		{name: "half a header", cut: keepFirst(walHeaderSize / 2)},
		{name: "a header alone", cut: keepFirst(walHeaderSize)},
		{name: "a zeroed header alone", cut: func([]byte) []byte { return make([]byte, walHeaderSize) }},
		{name: "frames after a zeroed header", cut: overwrite(0, walHeaderSize, 0)},
		{name: "frames after a header without its first half", cut: overwrite(0, walHeaderSize/2, 0)},
		{name: "frames after a header without its second half", cut: overwrite(walHeaderSize/2, walHeaderSize, 0)},
		{name: "frames after a header with a wrong page size", cut: overwrite(10, 12, 0x11)},
		{name: "frames after an erased header", cut: overwrite(0, walHeaderSize, 0xff)},
		{name: "only zeros", cut: zeroFrom(0)},
		{name: "zeros after a header", cut: zeroFrom(walHeaderSize)},
		{name: "half a frame", cut: keepFirst(walHeaderSize + walFrameSize/2)},
		{name: "frames without a commit", cut: dropLast(walFrameSize)},
		{name: "a commit and a torn one", hasCommit: true, cut: dropLast(walFrameSize / 2)},
	}
	shms := []shmRemains{
		{name: "missing", cut: func([]byte) []byte { return nil }},
		{name: "empty", cut: keepFirst(0)},
		{name: "stale", cut: slices.Clone[[]byte]},
	}

	for _, wal := range wals {
		for _, shm := range shms {
			all = append(all, Remains{Name: wal.name + ", -shm " + shm.name, wal: wal, shm: shm})
		}
	}
	return all
}

// Leave commits two transactions to the file at path, and puts its files into the state r. The statements
// in kept survive. Those in lost do not, and must change at least two pages. The file must be closed, and
// the caller must import the driver "sqlite".
func (r Remains) Leave(t testing.TB, path, kept, lost string) {
	t.Helper()
	db, err := sql.Open("sqlite", path+"?_pragma=journal_mode(wal)&_pragma=synchronous(0)")
	require.NoError(t, err)
	db.SetMaxOpenConns(1)

	if !r.wal.hasCommit {
		kept += "; PRAGMA wal_checkpoint(TRUNCATE)"
	}
	_, err = db.Exec(kept + "; BEGIN; " + lost + "; COMMIT")
	require.NoError(t, err)

	files := map[string][]byte{}
	for _, suffix := range []string{"", "-wal", "-shm"} {
		files[suffix], err = os.ReadFile(path + suffix)
		require.NoError(t, err)
	}
	require.NoError(t, db.Close())

	files["-wal"] = r.wal.cut(files["-wal"])
	files["-shm"] = r.shm.cut(files["-shm"])
	for suffix, content := range files {
		if content != nil {
			require.NoError(t, os.WriteFile(path+suffix, content, 0o600))
		}
	}
}
