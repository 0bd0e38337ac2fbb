package copier

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
)

// localFolder has a numbered LTX file for each recent copy of one database, where Litestream expects them.
type localFolder string

func (l localFolder) copies() string { return filepath.Join(string(l), "ltx", "0") }

func (l localFolder) copyPath(id ltx.TXID) string {
	return filepath.Join(l.copies(), ltx.FormatFilename(id, id))
}

func (l localFolder) sumsPath() string { return filepath.Join(string(l), "sums") }

func (l localFolder) gapsPath() string { return filepath.Join(string(l), "gaps.json") }

// tempPath returns where a large file is prepared. Litestream deletes such files when it opens the database.
func (l localFolder) tempPath(name string) string { return filepath.Join(string(l), name+".tmp") }

// list returns the numbers of the copies, in ascending order.
func (l localFolder) list() (ids []ltx.TXID, err error) {
	entries, err := os.ReadDir(l.copies())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	for _, entry := range entries {
		if _, id, err := ltx.ParseFilename(entry.Name()); err == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// open opens the copies from first to last.
func (l localFolder) open(first, last ltx.TXID) (copies []io.ReadCloser, err error) {
	for id := first; id <= last; id++ {
		file, err := os.Open(l.copyPath(id))
		if err != nil {
			closeAll(copies)
			return nil, asLost(err)
		}
		copies = append(copies, file)
	}
	return copies, nil
}

// timeOf returns when a copy was made. It reads only the header.
func (l localFolder) timeOf(id ltx.TXID) (time.Time, error) {
	file, err := os.Open(l.copyPath(id))
	if err != nil {
		return time.Time{}, asLost(err)
	}
	defer file.Close()

	header, _, err := ltx.PeekHeader(file)
	if err != nil {
		return time.Time{}, errCopiesLost
	}
	return time.UnixMilli(header.Timestamp), nil
}

// readCopy is decodePages for a local file.
func readCopy(path string, visit func(number uint32, data []byte)) (ltx.Header, error) {
	file, err := os.Open(path)
	if err != nil {
		return ltx.Header{}, asLost(err)
	}
	defer file.Close()

	header, err := decodePages(file, func(number uint32, data []byte) error {
		visit(number, data)
		return nil
	})
	if err != nil {
		return ltx.Header{}, errCopiesLost
	}
	return header, nil
}

// verifyCopy returns errCopiesLost unless an LTX file is whole.
func verifyCopy(path string) (ltx.Header, error) { return readCopy(path, func(uint32, []byte) {}) }

func asLost(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return errCopiesLost
	}
	return err
}

// writeLarge creates a file with what write produces, and syncs it. It fails before it would fill the disk, which
// the application may share. After an error, the file is gone.
func writeLarge(path string, write func(io.Writer) error) (err error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, file.Close()); err != nil {
			_ = os.Remove(path)
		}
	}()

	buffer := bufio.NewWriterSize(&spaceGuard{file: file}, 64<<10)
	if err := write(buffer); err != nil {
		return err
	}
	if err := buffer.Flush(); err != nil {
		return err
	}
	return file.Sync()
}

// spaceCheckBytes is how much a spaceGuard writes between two checks. A smaller file may use the headroom.
const spaceCheckBytes = 1 << 20

// spaceGuard is a writer that leaves the disk's headroom free.
type spaceGuard struct {
	file      *os.File
	unchecked int
}

func (g *spaceGuard) Write(p []byte) (int, error) {
	g.unchecked += len(p)
	if g.unchecked < spaceCheckBytes {
		return g.file.Write(p)
	}

	g.unchecked = 0
	folder := filepath.Dir(g.file.Name())
	space, err := platform.SpaceOf(folder)
	if err != nil { // Some file systems do not tell.
		return g.file.Write(p)
	}
	if space.Free < space.Headroom() {
		return 0, fmt.Errorf("%s has no space for a compressed copy of the file", folder)
	}
	return g.file.Write(p)
}
