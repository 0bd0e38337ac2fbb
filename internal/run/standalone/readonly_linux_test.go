package standalone_test

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/chaos"
	"outlog/internal/dev/testkit"
)

// TestReadOnlyDisk: the kernel finds an error on the disk and makes its file system
// read-only under the running service, idle or under load. Orders are refused, the reason
// is named, and the accepted orders are there when the file system has been repaired.
func TestReadOnlyDisk(t *testing.T) {
	testkit.OnlyWhole(t)
	for name, clients := range map[string]int{"idle": 0, "under load": 4} {
		t.Run(name, func(t *testing.T) {
			image, disk := filepath.Join(t.TempDir(), "image"), t.TempDir()
			mount, fail := mountImage(t, image, disk)
			dir := filepath.Join(disk, "data")
			s := start(t, dir)
			accepted := 0
			for range 3 {
				status, text := s.request(t, http.MethodPost, "/orders", anOrder)
				require.Equal(t, http.StatusCreated, status, text)
				accepted++
			}
			require.NoError(t, chaos.AwaitCaughtUp(testkit.Limited(t), dir, time.Hour)) // nothing is left to write
			var load sync.WaitGroup
			var more atomic.Int64
			for range clients {
				load.Go(func() {
					for status := http.StatusCreated; status == http.StatusCreated; more.Add(1) {
						status, _ = s.request(t, http.MethodPost, "/orders", anOrder)
					}
					more.Add(-1)
				})
			}
			require.Eventually(t, func() bool { return clients == 0 || more.Load() > 50 }, testkit.Limit, time.Millisecond)

			require.NoError(t, os.WriteFile(fail, []byte("1"), 0o200))
			load.Wait()
			accepted += int(more.Load())
			status, text := s.request(t, http.MethodPost, "/orders", anOrder)
			require.Equal(t, http.StatusServiceUnavailable, status, text)
			status, text = s.request(t, http.MethodGet, "/readyz", "")
			require.Equal(t, http.StatusServiceUnavailable, status)
			require.Contains(t, text, "read-only file system")
			var errs strings.Builder
			cmd := exec.Command("outlog", "status", "--dir", dir)
			cmd.Stderr = &errs
			said, err := cmd.Output()
			require.NoError(t, err, errs.String())
			require.Contains(t, string(said), "read-only file system")
			require.Contains(t, s.end(syscall.SIGTERM), "read-only file system")
			refused, err := exec.Command("outlog", "serve", "--dir", dir, "--http", "127.0.0.1:0").CombinedOutput()
			require.Error(t, err)
			require.Contains(t, string(refused), "read-only file system")

			require.NoError(t, syscall.Unmount(disk, 0))
			_ = exec.Command("e2fsck", "-fy", image).Run() // status 1: it has repaired something
			require.NoError(t, mount())
			s = start(t, dir)
			status, text = s.request(t, http.MethodPost, "/orders", anOrder)
			require.Equal(t, http.StatusCreated, status, text)
			require.NoError(t, chaos.AwaitCaughtUp(testkit.Limited(t), dir, time.Hour))
			checks, err := exec.Command("outlog", "verify", "--dir", dir).Output()
			require.NoError(t, err, string(checks))
			found := regexp.MustCompile(`(\d+) orders? with`).FindSubmatch(checks)
			require.NotNil(t, found, string(checks))
			orders, err := strconv.Atoi(string(found[1]))
			require.NoError(t, err)
			// ext4 may report a sync as done although its journal ended in that moment: one group
			// of orders. Refused ones may be there, because their commit was not confirmed.
			require.GreaterOrEqual(t, orders, accepted+1-clients)
			require.LessOrEqual(t, orders, accepted+1+clients+1)
			s.end(syscall.SIGTERM)
		})
	}
}

const anOrder = `{"customer_id":"c1","lines":[{"sku":"tea","qty":1,"unit_price_cents":450}]}`

func (s *server) request(t *testing.T, method, path, body string) (status int, text string) {
	req, err := http.NewRequest(method, s.base+path, strings.NewReader(body))
	if !assert.NoError(t, err) {
		return 0, ""
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if !assert.NoError(t, err) {
		return 0, ""
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	assert.NoError(t, err)
	return resp.StatusCode, string(answer)
}

// mountImage mounts a new file system in a file. mount mounts it again; a write to the
// file fail lets the kernel find an error on it.
func mountImage(t *testing.T, image, dir string) (mount func() error, fail string) {
	testkit.NeedsRoot(t)
	testkit.NeedsPrograms(t, "mkfs.ext4", "e2fsck", "mount", "findmnt")
	require.NoError(t, os.WriteFile(image, nil, 0o600))
	require.NoError(t, os.Truncate(image, 64<<20))
	mount = func() error { return exec.Command("mount", "-o", "loop,errors=remount-ro", image, dir).Run() }
	require.NoError(t, exec.Command("mkfs.ext4", "-q", image).Run())
	if err := mount(); err != nil {
		t.Skip("the test needs a loop device:", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	device, err := exec.Command("findmnt", "--noheadings", "--output", "SOURCE", dir).Output()
	require.NoError(t, err)
	fail = filepath.Join("/sys/fs/ext4", filepath.Base(strings.TrimSpace(string(device))), "trigger_fs_error")
	if _, err := os.Stat(fail); err != nil {
		t.Skip(err)
	}
	return mount, fail
}
