package chaos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"outlog/internal/base/retry"
)

// fullDisk is a small tmpfs that is temporarily mounted over the data directory.
type fullDisk struct {
	memory string // empty while the tmpfs does not exist
	over   bool   // The tmpfs is also bind-mounted over the data directory.
}

const roomy = "size=512m"

// CheckTmpfsSupport returns an error if this process may not mount a tmpfs. It caches the result.
var FillDiskImpossible = sync.OnceValue(func() error {
	dir, err := os.MkdirTemp("", "outlog-torture-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)

	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		return fmt.Errorf("it needs root, to mount a tmpfs: %w", err)
	}
	return syscall.Unmount(dir, 0)
})

// fillDisk moves the data directory to a tmpfs, and shrinks the tmpfs under load. It then
// restores the free space, waits until the service accepts orders again, and moves the directory
// back.
func (t *faultInjector) fillDisk(ctx context.Context, random *rand.Rand) error {
	t.server.Kill()
	if err := t.disk.mount(t); err != nil {
		return errors.Join(err, t.disk.unmount(t))
	}
	if err := t.server.Start(ctx); err != nil {
		return err
	}
	if _, err := t.awaitOrder(ctx); err != nil {
		return err
	}

	if err := t.disk.squeeze(); err != nil {
		return err
	}
	before := t.load.accepted.Load()
	retry.Sleep(ctx, between(random, 300*time.Millisecond, 3*time.Second))
	t.log.Info("disk was full", "accepted meanwhile", t.load.accepted.Load()-before)

	if err := t.disk.resize(roomy); err != nil {
		return err
	}
	took, err := t.awaitOrder(ctx)
	if err != nil {
		return fmt.Errorf("with space again: %w", err)
	}
	t.recoveries = append(t.recoveries, took)
	retry.Sleep(ctx, between(random, 0, time.Second))

	t.server.Kill()
	if err := t.disk.unmount(t); err != nil {
		return err
	}
	return t.server.Start(ctx)
}

// mount copies the data directory into a new tmpfs, and mounts the tmpfs over the directory.
func (d *fullDisk) mount(t *faultInjector) (err error) {
	if d.memory, err = os.MkdirTemp("", "outlog-torture-disk-"); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", d.memory, "tmpfs", 0, roomy); err != nil {
		return fmt.Errorf("mount tmpfs: %w", err)
	}

	if err := os.CopyFS(d.memory, os.DirFS(t.dir)); err != nil {
		return err
	}
	if err := syscall.Mount(d.memory, t.dir, "", syscall.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount over %s: %w", t.dir, err)
	}
	d.over = true
	return nil
}

func (d *fullDisk) resize(size string) error {
	return syscall.Mount("tmpfs", d.memory, "tmpfs", syscall.MS_REMOUNT, size)
}

// shrink resizes the tmpfs so that 64 KiB are free. It retries, because the resize fails if the
// service has written more than that in the meantime.
func (d *fullDisk) squeeze() error {
	var err error
	for range 1000 {
		var st syscall.Statfs_t
		if err = syscall.Statfs(d.memory, &st); err != nil {
			return err
		}
		used := (st.Blocks - st.Bfree) * uint64(st.Bsize)
		if err = d.resize(fmt.Sprintf("size=%d", used+64<<10)); err == nil {
			return nil
		}
	}
	return fmt.Errorf("make the disk small: %w", err)
}

// unmount copies the files back into the real data directory, and removes the tmpfs.
func (d *fullDisk) unmount(t *faultInjector) error {
	if d.over {
		if err := syscall.Unmount(t.dir, syscall.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", t.dir, err)
		}
		d.over = false
		if err := replaceFiles(d.memory, t.dir); err != nil {
			return err
		}
	}
	if d.memory == "" {
		return nil
	}

	err := errors.Join(syscall.Unmount(d.memory, syscall.MNT_DETACH), os.Remove(d.memory))
	d.memory = ""
	return err
}

// release removes the tmpfs if an interrupted fault has left it mounted.
func (d *fullDisk) release(t *faultInjector) {
	if d.memory == "" {
		return
	}

	t.server.Kill()
	if err := d.unmount(t); err != nil {
		t.log.Error("the small disk is still there", "error", err)
	}
}

// replaceFiles replaces the content of a data directory with that of another,
// except for the torture's log.
func replaceFiles(from, to string) error {
	entries, err := os.ReadDir(to)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() == tortureLog {
			continue
		}
		if err := os.RemoveAll(filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}

	if err := os.Remove(filepath.Join(from, tortureLog)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.CopyFS(to, os.DirFS(from))
}

func takeDescriptorsImpossible() error { return nil }

// takeDescriptors keeps the running service from opening file descriptors for a while.
func (t *faultInjector) takeDescriptors(ctx context.Context, random *rand.Rand) error {
	p, _ := t.server.current()
	var limit unix.Rlimit
	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, nil, &limit); err != nil {
		return fmt.Errorf("read the limit of open files: %w", err)
	}

	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}, nil); err != nil {
		return fmt.Errorf("allow no open files: %w", err)
	}
	t.load.http.CloseIdleConnections() // New connections make the service ask for descriptors.

	before := t.load.accepted.Load()
	retry.Sleep(ctx, between(random, 300*time.Millisecond, 3*time.Second))
	t.log.Info("no file could be opened", "accepted meanwhile", t.load.accepted.Load()-before)

	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, &limit, nil); err != nil {
		return fmt.Errorf("allow open files again: %w", err)
	}
	return nil
}
