package copier

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"

	"outlog/internal/base/integrity"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/internal/maintenance/replica"
)

// limitWAL lets a connection shorten the -wal when it restarts it.
var limitWAL = fmt.Sprint(`PRAGMA journal_size_limit = `, maxWALBytes)

// firstCommit creates the tables that Litestream needs.
const firstCommit = `
	BEGIN IMMEDIATE;
	CREATE TABLE IF NOT EXISTS _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER);
	CREATE TABLE IF NOT EXISTS _litestream_lock (id INTEGER);
	INSERT INTO _litestream_seq VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET seq = seq + 1;
	COMMIT`

// beginRead opens the file, commits once, and begins a read. The commit gives the -wal a frame that is not
// checkpointed, so that the read keeps SQLite from restarting it.
func (f *follower) beginRead(ctx context.Context) (read *sql.Tx, err error) {
	f.own, err = sql.Open("sqlite", platform.FileURI(f.path)+"?mode=rw&_pragma=busy_timeout(5000)&_pragma=wal_autocheckpoint(0)")
	if err != nil {
		return nil, err
	}
	f.own.SetMaxOpenConns(1)

	var mode string
	if err := f.own.QueryRowContext(ctx, `PRAGMA journal_mode`).Scan(&mode); err != nil {
		return nil, f.explain(err)
	}
	if mode != "wal" {
		return nil, replica.BlockedError{Err: replica.NotInWALMode(f.path)}
	}
	f.opened = identityOf(f.path)
	f.locks = lockWatch{shm: f.opened.shm}

	// After the checkpoint, the commit usually restarts the -wal, all of which Litestream copies.
	if _, err := f.own.ExecContext(ctx, limitWAL+`; PRAGMA wal_checkpoint(PASSIVE);`+firstCommit); err != nil {
		return nil, f.explain(err)
	}

	// A transaction that ends with its context could release the read too early.
	read, err = f.own.BeginTx(context.WithoutCancel(ctx), nil)
	if err != nil {
		return nil, err
	}
	if err := read.QueryRowContext(ctx, `SELECT count(*) FROM sqlite_schema`).Scan(new(int)); err != nil {
		_ = read.Rollback()
		return nil, f.explain(err)
	}
	return read, nil
}

// explain says what it means if the file is locked or damaged.
func (f *follower) explain(err error) error {
	if isWriterBusy(err) {
		return fmt.Errorf("the replica continues when another program has ended its long write to %s: %w", f.path, err)
	}
	if !integrity.IsDamage(err) && !sqlcode.IsDamaged(err) {
		return fmt.Errorf("compare %s: %w", f.path, err)
	}
	return replica.BlockedError{Err: fmt.Errorf("%s is damaged (%w), so the replica keeps its last sound state; "+
		"run `outlog restore` with the replica's address", f.path, integrity.Damage(err.Error()))}
}

// compare writes the next copy, with the pages whose sums differ. Its header makes Litestream continue at the start of
// the present -wal.
func (f *follower) compare(ctx context.Context, read *sql.Tx) error {
	if _, err := integrity.QuickCheck(ctx, read); err != nil {
		return f.explain(err)
	}
	header, err := f.nextHeader(ctx, read)
	if err != nil {
		return f.explain(err)
	}
	if f.last.MaxTXID > 0 && header.PageSize != f.last.PageSize {
		return errPageSizeChanged
	}

	var changed []pageSum
	temp := f.folder.tempPath("comparison")
	err = writeLarge(temp, func(w io.Writer) (err error) {
		changed, err = f.encodeChangedPages(ctx, read, header, w)
		return err
	})
	if err != nil {
		return f.explain(err)
	}

	if err := os.Rename(temp, f.folder.copyPath(header.MaxTXID)); err != nil {
		return err
	}
	if err := platform.SyncDir(f.folder.copies()); err != nil {
		return err
	}
	return f.add(header, changed)
}

func (f *follower) nextHeader(ctx context.Context, read *sql.Tx) (ltx.Header, error) {
	salts, err := readWALSalts(f.path + "-wal")
	if err != nil {
		return ltx.Header{}, err
	}

	header := ltx.Header{
		Version:   ltx.Version,
		Flags:     ltx.HeaderFlagNoChecksum,
		MinTXID:   f.last.MaxTXID + 1,
		MaxTXID:   f.last.MaxTXID + 1,
		Timestamp: time.Now().UnixMilli(),
		WALOffset: litestream.WALHeaderSize,
		WALSalt1:  salts[0],
		WALSalt2:  salts[1],
	}
	err = read.QueryRowContext(ctx, `SELECT * FROM pragma_page_size, pragma_page_count`).Scan(&header.PageSize, &header.Commit)
	return header, err
}

// encodeChangedPages reads every page, and writes an LTX file with those that the replica lacks.
func (f *follower) encodeChangedPages(ctx context.Context, read *sql.Tx, header ltx.Header, w io.Writer) (changed []pageSum, err error) {
	encoder, err := ltx.NewEncoder(w)
	if err != nil {
		return nil, err
	}
	if err := encoder.EncodeHeader(header); err != nil {
		return nil, err
	}

	rows, err := read.QueryContext(ctx, `SELECT pgno, data FROM sqlite_dbpage`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	knownSums := f.sums.reader()
	for rows.Next() {
		var page pageSum
		var data sql.RawBytes
		if err := rows.Scan(&page.number, &data); err != nil {
			return nil, err
		}

		page.sum = f.sums.key.sumOf(data)
		knownSum, isKnown := knownSums.next()
		if page.number == header.LockPgno() || (isKnown && knownSum == page.sum) {
			continue
		}

		changed = append(changed, page)
		if err := encoder.EncodePage(ltx.PageHeader{Pgno: page.number}, data); err != nil {
			return nil, err
		}
	}
	if err := rows.Err(); err != nil {
		return nil, err
	}
	return changed, encoder.Close()
}
