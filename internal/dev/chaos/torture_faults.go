package chaos

import (
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/retry"
)

// faultKind is a kind of fault that Torture can inject.
type faultKind struct {
	name, what string
	do         func(*faultInjector, context.Context, *rand.Rand) error

	// checkSupported returns an error if this system cannot inject the fault. It may be nil.
	impossible func() error
}

// faultKinds lists all faults. The first one, a kill, also ends every schedule.
var faultKinds = []faultKind{
	{
		name: "kill",
		what: "SIGKILL and a new start",
		do:   (*faultInjector).restart,
	},
	{
		name:       "pause",
		what:       "SIGSTOP, some time, SIGCONT",
		do:         (*faultInjector).freeze,
		impossible: freezeImpossible,
	},
	{
		name:       "disk_full",
		what:       "no space left for some time",
		do:         (*faultInjector).fillDisk,
		impossible: FillDiskImpossible,
	},
	{
		name: "stream_deleted",
		what: "the stream's directory is gone at a start",
		do:   damage((*faultInjector).deleteStream),
	},
	{
		name: "stream_deleted_live",
		what: "the stream's directory is deleted while the service runs",
		do:   (*faultInjector).deleteStreamLive,
	},
	{
		name: "tail_cut",
		what: "a file of the stream is truncated before a start",
		do:   damage((*faultInjector).cutTail),
	},
	{
		name: "bit_flip",
		what: "bits of a file of the stream are wrong at a start",
		do:   damage((*faultInjector).flipBits),
	},
	{
		name: "stream_restored",
		what: "an older copy of the stream is restored before a start",
		do:   (*faultInjector).restoreStream,
	},
	{
		name: "database_restored",
		what: "an older copy of the database is restored before a start",
		do:   (*faultInjector).restoreDatabase,
	},
	{
		name:       "database_emptied",
		what:       "the database is truncated while the service runs, which must then exit",
		do:         (*faultInjector).emptyDatabase,
		impossible: openFilesLocked,
	},
	{
		name:       "wal_removed",
		what:       "the write-ahead log is removed while the service runs, which must then exit",
		do:         (*faultInjector).removeWAL,
		impossible: openFilesLocked,
	},
	{
		name: "second_name",
		what: "a second service is started on a hard link to the database, and must be refused",
		do:   (*faultInjector).startSecondName,
	},
	{
		name: "no_temp_dir",
		what: "a start without a temporary directory",
		do:   (*faultInjector).startWithoutTempDir,
	},
	{
		name: "clock_set",
		what: "the clock jumps a day ahead, and then two days back",
		do:   startWithFault(JumpingClock),
	},
	{
		name: "savepoint_open",
		what: "callbacks leave savepoints open, and roll back to those of others",
		do:   startWithFault(OpenSavepoints),
	},
	{
		name: "database_copied",
		what: "a copy is started on the original's NATS server, and must leave its stream alone",
		do:   (*faultInjector).startCopy,
	},
	{
		name:       "no_descriptors",
		what:       "no file can be opened for some time",
		do:         (*faultInjector).takeDescriptors,
		impossible: takeDescriptorsImpossible,
	},
}

// stopOrKill stops the service cleanly one time in four, and kills it otherwise.
func (t *faultInjector) down(ctx context.Context, random *rand.Rand) error {
	if random.IntN(4) == 0 {
		return t.server.Stop(ctx)
	}
	t.server.Kill()
	return nil
}

func (t *faultInjector) restart(ctx context.Context, _ *rand.Rand) error {
	t.server.Kill()
	return t.server.Start(ctx)
}

// freeze suspends the process for a while, like closing a laptop's lid.
func (t *faultInjector) freeze(ctx context.Context, random *rand.Rand) error {
	p, _ := t.server.current()
	if err := p.freeze(); err != nil {
		return err
	}
	retry.Sleep(ctx, between(random, 50*time.Millisecond, 2*time.Second))
	return p.thaw()
}

// whileStopped returns a fault that stops the service, calls damage, and starts the service again.
func damage(do func(*faultInjector, *rand.Rand) error) func(*faultInjector, context.Context, *rand.Rand) error {
	return func(t *faultInjector, ctx context.Context, random *rand.Rand) error {
		if err := t.down(ctx, random); err != nil {
			return err
		}
		if err := do(t, random); err != nil {
			return err
		}
		return t.server.Start(ctx)
	}
}

func (t *faultInjector) deleteStream(*rand.Rand) error { return os.RemoveAll(t.stream()) }

// deleteStreamLive deletes the running service's stream. It retries, because the removal fails
// if the server adds a file meanwhile.
func (t *faultInjector) deleteStreamLive(ctx context.Context, _ *rand.Rand) error {
	for range 100 {
		if os.RemoveAll(t.stream()) == nil {
			return nil
		}
	}
	return os.RemoveAll(t.stream())
}

// cutTail truncates a random file of the stream at a random offset.
func (t *faultInjector) cutTail(random *rand.Rand) error {
	name, size, err := t.pick(random)
	if err != nil {
		return err
	}
	if name == "" {
		return nil
	}

	cut := 1 + random.Int64N(size)
	t.log.Info("cut", "file", name, "size", size, "cut", cut)
	return os.Truncate(name, size-cut)
}

// flipBits flips one to eight bits in a random file of the stream.
func (t *faultInjector) flipBits(random *rand.Rand) error {
	name, size, err := t.pick(random)
	if err != nil {
		return err
	}
	if name == "" {
		return nil
	}

	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}

	for range 1 + random.IntN(8) {
		at := random.Int64N(size)
		bit := byte(1) << random.IntN(8)
		b := []byte{0}
		if _, err := f.ReadAt(b, at); err != nil {
			return errors.Join(err, f.Close())
		}
		b[0] ^= bit
		if _, err := f.WriteAt(b, at); err != nil {
			return errors.Join(err, f.Close())
		}
		t.log.Info("flip", "file", name, "size", size, "at", at, "bit", bit)
	}
	return f.Close()
}

// pickStreamFile chooses a random non-empty file of the stream. Half of the time it is a block
// of messages. The name is empty if there is no such file.
func (t *faultInjector) pick(random *rand.Rand) (name string, size int64, err error) {
	sizes := map[string]int64{}
	var blocks, others []string
	err = filepath.WalkDir(t.stream(), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !d.Type().IsRegular() {
			return nil
		}
		st, err := d.Info()
		if err != nil {
			return err
		}
		if st.Size() == 0 {
			return nil
		}

		sizes[path] = st.Size()
		if filepath.Ext(path) == ".blk" {
			blocks = append(blocks, path)
		} else {
			others = append(others, path)
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) || len(sizes) == 0 {
		return "", 0, nil
	}

	from := others
	pickBlock := len(blocks) > 0 && (len(others) == 0 || random.IntN(2) == 0)
	if pickBlock {
		from = blocks
	}
	name = from[random.IntN(len(from))]
	return name, sizes[name], err
}

// restoreStream backs up the stream's directory, lets the service publish more events, and then
// restores the backup.
func (t *faultInjector) restoreStream(ctx context.Context, random *rand.Rand) error {
	older := filepath.Join(t.copies, "jetstream")
	if err := t.down(ctx, random); err != nil {
		return err
	}
	err := errors.Join(os.RemoveAll(older), os.CopyFS(older, os.DirFS(t.stream())))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if err := t.server.Start(ctx); err != nil {
		return err
	}
	if _, err := t.awaitOrder(ctx); err != nil {
		return err
	}
	retry.Sleep(ctx, between(random, 100*time.Millisecond, time.Second))

	if err := t.down(ctx, random); err != nil {
		return err
	}
	err = errors.Join(os.RemoveAll(t.stream()), os.Rename(older, t.stream()))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return t.server.Start(ctx)
}

// randomDuration returns a duration in [low, high).
func between(random *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(random.Int64N(int64(high-low)))
}
