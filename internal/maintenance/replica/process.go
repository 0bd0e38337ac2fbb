//lint:file-ignore ST1005 Litestream is a name.

package replica

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// firstSoundVersion is the oldest release of Litestream that is not known to restore corrupt files.
var firstSoundVersion = []int{0, 5, 18}

var (
	errOld    = errors.New("Litestream is older than 0.5.18, and may restore corrupt files")
	errSecond = errors.New("a second Litestream has taken the socket while the first one ran, which corrupts the replicas")
)

// process identifies the Litestream that answers on the socket.
type process struct {
	Version   string `json:"version"`
	StartedAt string `json:"started_at"`
}

func (l litestream) process(ctx context.Context) (p process, err error) {
	err = l.get(ctx, "/info", &p)
	return p, err
}

// isOld reports whether the process is a release that may restore corrupt files. A development build is not.
func (p process) isOld() bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(strings.TrimPrefix(p.Version, "v"), "%d.%d.%d", &major, &minor, &patch); err != nil {
		return false
	}

	version := []int{major, minor, patch}
	isUntagged := slices.Max(version) == 0 // Go gives such a build the version v0.0.0-DATE-COMMIT.
	return !isUntagged && slices.Compare(version, firstSoundVersion) < 0
}

// startedBefore reports whether the process is known to have run at a time.
func (p process) startedBefore(t time.Time) bool {
	startedAt, err := time.Parse(time.RFC3339Nano, p.StartedAt)
	if err != nil {
		return false
	}
	return startedAt.Before(t)
}

// connect opens a connection that stays with one Litestream, even after another has taken the socket. It sends a
// request at once, because an unused connection would delay Litestream's stop.
func (l litestream) connect(ctx context.Context) (net.Conn, process, error) {
	conn, err := l.dial(ctx, "", "")
	if err != nil {
		return nil, process{}, err
	}

	p, err := askProcess(ctx, conn)
	if err != nil {
		_ = conn.Close()
		return nil, process{}, err
	}
	return conn, p, nil
}

func askProcess(ctx context.Context, conn net.Conn) (p process, err error) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	if _, err := io.WriteString(conn, "GET /info HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
		return process{}, err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return process{}, err
	}
	defer response.Body.Close()

	err = json.NewDecoder(response.Body).Decode(&p)
	return p, err
}

// waitForExit returns once no Litestream answers, or the present one has ended, or ctx has.
func (l litestream) waitForExit(ctx context.Context) {
	conn, _, err := l.connect(ctx)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	_, _ = io.Copy(io.Discard, conn)
}

// witness notices a second Litestream, by keeping a connection to the first.
type witness struct {
	mu    sync.Mutex
	conn  net.Conn // nil unless a Litestream has answered
	first process  // the one at the other end of conn
}

// identify returns the Litestream that has the socket. The error is errSecond if an earlier one still answers after it.
func (w *witness) identify(ctx context.Context, l litestream) (process, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	current, err := l.process(ctx)
	if err != nil {
		return process{}, err
	}
	if w.conn != nil && w.first == current {
		return current, nil
	}
	if w.isFirstRunning(ctx) {
		return current, errSecond
	}

	w.disconnect()
	w.conn, w.first, _ = l.connect(ctx) // After an error, the upload fails too.
	return current, nil
}

func (w *witness) isFirstRunning(ctx context.Context) bool {
	if w.conn == nil {
		return false
	}
	answering, err := askProcess(ctx, w.conn)
	if err != nil {
		return false
	}
	return answering == w.first
}

// disconnect closes the connection. The caller holds w.mu, or no round runs any more.
func (w *witness) disconnect() {
	if w.conn != nil {
		_ = w.conn.Close()
		w.conn = nil
	}
}
