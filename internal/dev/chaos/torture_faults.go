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
	name, description string
	inject            func(*faultInjector, context.Context, *rand.Rand) error

	// checkSupported returns an error if this system cannot inject the fault. It may be nil.
	checkSupported func() error
}

// faultKinds lists all faults. The first one, a kill, also ends every schedule.
var faultKinds = []faultKind{
	{
		name:        "kill",
		description: "SIGKILL and a new start",
		inject:      (*faultInjector).restart,
	},
	{
		name:           "pause",
		description:    "SIGSTOP, some time, SIGCONT",
		inject:         (*faultInjector).freeze,
		checkSupported: checkFreezeSupport,
	},
	{
		name:           "disk_full",
		description:    "no space left for some time",
		inject:         (*faultInjector).fillDisk,
		checkSupported: CheckTmpfsSupport,
	},
	{
		name:        "stream_deleted",
		description: "the stream's directory is gone at a start",
		inject:      whileStopped((*faultInjector).deleteStream),
	},
	{
		name:        "stream_deleted_live",
		description: "the stream's directory is deleted while the service runs",
		inject:      (*faultInjector).deleteStreamLive,
	},
	{
		name:        "tail_cut",
		description: "a file of the stream is truncated before a start",
		inject:      whileStopped((*faultInjector).cutTail),
	},
	{
		name:        "bit_flip",
		description: "bits of a file of the stream are wrong at a start",
		inject:      whileStopped((*faultInjector).flipBits),
	},
	{
		name:        "stream_restored",
		description: "an older copy of the stream is restored before a start",
		inject:      (*faultInjector).restoreStream,
	},
	{
		name:        "database_restored",
		description: "an older copy of the database is restored before a start",
		inject:      (*faultInjector).restoreDatabase,
	},
	{
		name:           "database_emptied",
		description:    "the database is truncated while the service runs, which must then exit",
		inject:         (*faultInjector).emptyDatabase,
		checkSupported: checkOpenFileRemoval,
	},
	{
		name:           "wal_removed",
		description:    "the write-ahead log is removed while the service runs, which must then exit",
		inject:         (*faultInjector).removeWAL,
		checkSupported: checkOpenFileRemoval,
	},
	{
		name:        "second_name",
		description: "a second service is started on a hard link to the database, and must be refused",
		inject:      (*faultInjector).startOnHardLink,
	},
	{
		name:        "no_temp_dir",
		description: "a start without a temporary directory",
		inject:      (*faultInjector).startWithoutTempDir,
	},
	{
		name:        "clock_set",
		description: "the clock jumps a day ahead, and then two days back",
		inject:      startWithFault(JumpingClock),
	},
	{
		name:        "savepoint_open",
		description: "callbacks leave savepoints open, and roll back to those of others",
		inject:      startWithFault(OpenSavepoints),
	},
	{
		name:        "database_copied",
		description: "a copy is started on the original's NATS server, and must leave its stream alone",
		inject:      (*faultInjector).startCopy,
	},
	{
		name:           "no_descriptors",
		description:    "no file can be opened for some time",
		inject:         (*faultInjector).exhaustDescriptors,
		checkSupported: checkPrlimitSupport,
	},
}

// stopOrKill stops the service cleanly one time in four, and kills it otherwise.
func (f *faultInjector) stopOrKill(ctx context.Context, random *rand.Rand) error {
	if random.IntN(4) == 0 {
		return f.server.Stop(ctx)
	}
	f.server.Kill()
	return nil
}

func (f *faultInjector) restart(ctx context.Context, _ *rand.Rand) error {
	f.server.Kill()
	return f.server.Start(ctx)
}

// freeze suspends the process for a while, like closing a laptop's lid.
func (f *faultInjector) freeze(ctx context.Context, random *rand.Rand) error {
	p, _ := f.server.current()
	if err := p.freeze(); err != nil {
		return err
	}
	retry.Sleep(ctx, randomDuration(random, 50*time.Millisecond, 2*time.Second))
	return p.thaw()
}

// whileStopped returns a fault that stops the service, calls damage, and starts the service again.
func whileStopped(damage func(*faultInjector, *rand.Rand) error) func(*faultInjector, context.Context, *rand.Rand) error {
	return func(f *faultInjector, ctx context.Context, random *rand.Rand) error {
		if err := f.stopOrKill(ctx, random); err != nil {
			return err
		}
		if err := damage(f, random); err != nil {
			return err
		}
		return f.server.Start(ctx)
	}
}

func (f *faultInjector) deleteStream(*rand.Rand) error { return os.RemoveAll(f.streamDir()) }

// deleteStreamLive deletes the running service's stream. It retries, because the removal fails
// if the server adds a file meanwhile.
func (f *faultInjector) deleteStreamLive(ctx context.Context, _ *rand.Rand) error {
	for range 100 {
		if os.RemoveAll(f.streamDir()) == nil {
			return nil
		}
	}
	return os.RemoveAll(f.streamDir())
}

// cutTail truncates a random file of the stream at a random offset.
func (f *faultInjector) cutTail(random *rand.Rand) error {
	name, size, err := f.pickStreamFile(random)
	if err != nil {
		return err
	}
	if name == "" {
		return nil
	}

	cut := 1 + random.Int64N(size)
	f.log.Info("cut", "file", name, "size", size, "cut", cut)
	return os.Truncate(name, size-cut)
}

// flipBits flips one to eight bits in a random file of the stream.
func (f *faultInjector) flipBits(random *rand.Rand) error {
	name, size, err := f.pickStreamFile(random)
	if err != nil {
		return err
	}
	if name == "" {
		return nil
	}

	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}

	for range 1 + random.IntN(8) {
		offset := random.Int64N(size)
		bit := byte(1) << random.IntN(8)
		b := []byte{0}
		if _, err := file.ReadAt(b, offset); err != nil {
			return errors.Join(err, file.Close())
		}
		b[0] ^= bit
		if _, err := file.WriteAt(b, offset); err != nil {
			return errors.Join(err, file.Close())
		}
		f.log.Info("flip", "file", name, "size", size, "at", offset, "bit", bit)
	}
	return file.Close()
}

// pickStreamFile chooses a random non-empty file of the stream. Half of the time it is a block
// of messages. The name is empty if there is no such file.
func (f *faultInjector) pickStreamFile(random *rand.Rand) (name string, size int64, err error) {
	sizes := map[string]int64{}
	var blocks, others []string
	err = filepath.WalkDir(f.streamDir(), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !d.Type().IsRegular() {
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		if info.Size() == 0 {
			return nil
		}

		sizes[path] = info.Size()
		if filepath.Ext(path) == ".blk" {
			blocks = append(blocks, path)
		} else {
			others = append(others, path)
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		return "", 0, nil
	}
	if len(sizes) == 0 {
		return "", 0, err
	}

	candidates := others
	pickBlock := len(blocks) > 0 && (len(others) == 0 || random.IntN(2) == 0)
	if pickBlock {
		candidates = blocks
	}
	name = candidates[random.IntN(len(candidates))]
	return name, sizes[name], err
}

// restoreStream backs up the stream's directory, lets the service publish more events, and then
// restores the backup.
func (f *faultInjector) restoreStream(ctx context.Context, random *rand.Rand) error {
	backupDir := filepath.Join(f.backupRoot, "jetstream")
	if err := f.stopOrKill(ctx, random); err != nil {
		return err
	}
	err := errors.Join(os.RemoveAll(backupDir), os.CopyFS(backupDir, os.DirFS(f.streamDir())))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if err := f.server.Start(ctx); err != nil {
		return err
	}
	if _, err := f.awaitOrder(ctx); err != nil {
		return err
	}
	retry.Sleep(ctx, randomDuration(random, 100*time.Millisecond, time.Second))

	if err := f.stopOrKill(ctx, random); err != nil {
		return err
	}
	err = errors.Join(os.RemoveAll(f.streamDir()), os.Rename(backupDir, f.streamDir()))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return f.server.Start(ctx)
}

// randomDuration returns a duration in [low, high).
func randomDuration(random *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(random.Int64N(int64(high-low)))
}
