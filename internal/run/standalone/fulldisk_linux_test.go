package standalone

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/dev/chaos"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
)

// TestFullDisk fills a small file system under a running service: under its database, under
// its stream, under both. While there is no space an order is accepted whole or answered 503
// with Retry-After, and stored orders can be read; with space again everything goes on without
// a restart.
func TestFullDisk(t *testing.T) {
	testkit.NeedsRoot(t)
	for _, c := range []struct {
		name          string
		small         string // below the data directory
		roomy         string // below it again: not on the small disk
		refused, lags bool   // orders are refused; the stream lags
	}{
		{"database", "", "jetstream", true, false},
		{"stream", "jetstream", "", false, true},
		{"both", "", "", true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.lags {
				testkit.OnlyWhole(t)
			}
			t.Parallel()
			dir := filepath.Join(t.TempDir(), "data")
			mountSmall(t, filepath.Join(dir, c.small), "size=24m")
			if c.roomy != "" {
				mountSmall(t, filepath.Join(dir, c.roomy), "size=512m")
			}
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
			defer cancel()
			s := chaos.NewServer(dir)
			s.Name = "outlog" // not the test
			require.NoError(t, s.Start(ctx))
			t.Cleanup(s.Kill)
			base := s.Address()
			first := placeOne(t, base, http.StatusCreated)
			require.NoError(t, chaos.AwaitCaughtUp(ctx, dir, time.Hour), "the broker has started")

			filler := filepath.Join(dir, c.small, "filler")
			fillDisk(t, filler)
			accepted, refused := 1, 0
			for try := 0; try < 2000 && refused < 5; try++ {
				resp, body := post(t, base)
				switch resp.StatusCode {
				case http.StatusCreated:
					accepted++
				case http.StatusServiceUnavailable:
					refused++
					require.NotEmpty(t, resp.Header.Get("Retry-After"), body)
				default:
					require.FailNow(t, "neither accepted nor refused", "%d %s", resp.StatusCode, body)
				}
			}
			require.Equal(t, c.refused, refused > 0)
			resp, err := http.Get(base + "/orders/" + first)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, http.StatusOK, resp.StatusCode, "reads work")
			if c.lags {
				require.Eventually(t, func() bool { return !ready(base) }, testkit.Limit, 20*time.Millisecond, "the stream is held up, and it says so")
			}

			require.NoError(t, os.Remove(filler))
			require.Eventually(t, func() bool {
				resp, _ := post(t, base)
				if resp.StatusCode == http.StatusCreated {
					accepted++
					return true
				}
				return false
			}, testkit.Limit, 50*time.Millisecond)
			require.NoError(t, chaos.AwaitCaughtUp(ctx, dir, time.Hour)) // only the end of ctx is an error
			require.Eventually(t, func() bool { return ready(base) }, testkit.Limit, 20*time.Millisecond)
			s.Kill()
			var out bytes.Buffer
			require.Zero(t, run(ctx, []string{"verify", "--dir", dir, "--json"}, cli.Output{Out: &out, Err: t.Output()}), out.String())
			require.Contains(t, out.String(), fmt.Sprintf("%s events of %[1]s aggregates", human.Number(int64(accepted))), "each accepted order is there, and no other")
		})
	}
}

// TestStoppedOnFullDisk: the database cannot even be read, and the error says why.
func TestStoppedOnFullDisk(t *testing.T) {
	testkit.NeedsRoot(t)
	enterWorkingDir(t, nil)
	mountSmall(t, "data", "size=4m")
	createSettledDir(t, "data")
	fillDisk(t, "data/filler")
	require.Contains(t, call(t, t.Context(), "status --dir data").stderr, "free space outside the data directory")
	require.Contains(t, call(t, t.Context(), "doctor --dir data").stdout, health.SymptomDiskFull+"\n")
}

func mountSmall(t *testing.T, dir, size string) {
	require.NoError(t, os.MkdirAll(dir, 0o700))
	testkit.MountTmpfs(t, dir, "mode=0700,"+size)
}

// fillDisk uses up the free space.
func fillDisk(t *testing.T, name string) {
	f, err := os.Create(name)
	require.NoError(t, err)
	defer f.Close()
	for size := 1 << 20; size > 0; size /= 2 {
		for {
			if _, err := f.Write(make([]byte, size)); err != nil {
				require.ErrorIs(t, err, syscall.ENOSPC)
				break
			}
		}
	}
}

func post(t *testing.T, base string) (*http.Response, string) {
	resp, err := http.Post(base+"/orders", "application/json", bytes.NewReader([]byte(`{"customer_id":"c","lines":[{"sku":"tea","qty":1,"unit_price_cents":1}]}`)))
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp, string(body)
}

func placeOne(t *testing.T, base string, status int) (id string) {
	resp, body := post(t, base)
	require.Equal(t, status, resp.StatusCode, body)
	var d struct {
		OrderID string `json:"order_id"`
	}
	require.NoError(t, json.Unmarshal([]byte(body), &d))
	return d.OrderID
}

func ready(base string) bool {
	resp, err := http.Get(base + "/readyz")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}
