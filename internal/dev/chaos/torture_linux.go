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

// smallDisk is a small tmpfs that is temporarily mounted over the data directory.
type smallDisk struct {
	mountPoint    string // empty while the tmpfs does not exist
	coversDataDir bool   // The tmpfs is also bind-mounted over the data directory.
}

const normalSizeOption = "size=512m"

// CheckTmpfsSupport returns an error if this process may not mount a tmpfs. It caches the result.
var CheckTmpfsSupport = sync.OnceValue(func() error {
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
func (f *faultInjector) fillDisk(ctx context.Context, random *rand.Rand) error {
	f.server.Kill()
	if err := f.disk.mount(f); err != nil {
		return errors.Join(err, f.disk.unmount(f))
	}
	if err := f.server.Start(ctx); err != nil {
		return err
	}
	if _, err := f.awaitOrder(ctx); err != nil {
		return err
	}

	if err := f.disk.shrink(); err != nil {
		return err
	}
	acceptedBefore := f.load.accepted.Load()
	retry.Sleep(ctx, randomDuration(random, 300*time.Millisecond, 3*time.Second))
	f.log.Info("disk was full", "accepted meanwhile", f.load.accepted.Load()-acceptedBefore)

	if err := f.disk.resize(normalSizeOption); err != nil {
		return err
	}
	recoveryTime, err := f.awaitOrder(ctx)
	if err != nil {
		return fmt.Errorf("with space again: %w", err)
	}
	f.recoveries = append(f.recoveries, recoveryTime)
	retry.Sleep(ctx, randomDuration(random, 0, time.Second))

	f.server.Kill()
	if err := f.disk.unmount(f); err != nil {
		return err
	}
	return f.server.Start(ctx)
}

// mount copies the data directory into a new tmpfs, and mounts the tmpfs over the directory.
func (d *smallDisk) mount(injector *faultInjector) (err error) {
	if d.mountPoint, err = os.MkdirTemp("", "outlog-torture-disk-"); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", d.mountPoint, "tmpfs", 0, normalSizeOption); err != nil {
		return fmt.Errorf("mount tmpfs: %w", err)
	}

	if err := os.CopyFS(d.mountPoint, os.DirFS(injector.dir)); err != nil {
		return err
	}
	if err := syscall.Mount(d.mountPoint, injector.dir, "", syscall.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount over %s: %w", injector.dir, err)
	}
	d.coversDataDir = true
	return nil
}

func (d *smallDisk) resize(size string) error {
	return syscall.Mount("tmpfs", d.mountPoint, "tmpfs", syscall.MS_REMOUNT, size)
}

// shrink resizes the tmpfs so that 64 KiB are free. It retries, because the resize fails if the
// service has written more than that in the meantime.
func (d *smallDisk) shrink() error {
	var err error
	for range 1000 {
		var st syscall.Statfs_t
		if err = syscall.Statfs(d.mountPoint, &st); err != nil {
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
func (d *smallDisk) unmount(injector *faultInjector) error {
	if d.coversDataDir {
		if err := syscall.Unmount(injector.dir, syscall.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", injector.dir, err)
		}
		d.coversDataDir = false
		if err := replaceFiles(d.mountPoint, injector.dir); err != nil {
			return err
		}
	}
	if d.mountPoint == "" {
		return nil
	}

	err := errors.Join(syscall.Unmount(d.mountPoint, syscall.MNT_DETACH), os.Remove(d.mountPoint))
	d.mountPoint = ""
	return err
}

// release removes the tmpfs if an interrupted fault has left it mounted.
func (d *smallDisk) release(injector *faultInjector) {
	if d.mountPoint == "" {
		return
	}

	injector.server.Kill()
	if err := d.unmount(injector); err != nil {
		injector.log.Error("the small disk is still there", "error", err)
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

func checkPrlimitSupport() error { return nil }

// exhaustDescriptors keeps the running service from opening file descriptors for a while.
func (f *faultInjector) exhaustDescriptors(ctx context.Context, random *rand.Rand) error {
	p, _ := f.server.current()
	var limit unix.Rlimit
	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, nil, &limit); err != nil {
		return fmt.Errorf("read the limit of open files: %w", err)
	}

	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}, nil); err != nil {
		return fmt.Errorf("allow no open files: %w", err)
	}
	f.load.http.CloseIdleConnections() // New connections make the service ask for descriptors.

	acceptedBefore := f.load.accepted.Load()
	retry.Sleep(ctx, randomDuration(random, 300*time.Millisecond, 3*time.Second))
	f.log.Info("no file could be opened", "accepted meanwhile", f.load.accepted.Load()-acceptedBefore)

	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_NOFILE, &limit, nil); err != nil {
		return fmt.Errorf("allow open files again: %w", err)
	}
	return nil
}
