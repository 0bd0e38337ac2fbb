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
	memory string // where the tmpfs is mounted, "" for nowhere
	over   bool   // it is over the data directory too
}

const roomy = "size=512m"

// FillDiskImpossible tries once whether this process may mount.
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

// fillDisk moves the directory to a small disk, takes its space away under load,
// gives it back, waits until orders are accepted, and moves the directory back.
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

// mount puts a tmpfs with a copy of the directory over the directory.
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

// squeeze leaves 64 KiB. The service may take them before the system has agreed.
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

// unmount moves the directory back to where it was.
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

// release removes the small disk that an interrupted fault has left.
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
	t.load.http.CloseIdleConnections() // new ones need descriptors
	before := t.load.accepted.Load()
	retry.Sleep(ctx, between(random, 300*time.Millisecond, 3*time.Second))
	t.log.Info("no file could be opened", "accepted meanwhile", t.load.accepted.Load()-before)
	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, &limit, nil); err != nil {
		return fmt.Errorf("allow open files again: %w", err)
	}
	return nil
}
