package serviceclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/node"
)

// `outlog reload` reaches the service through two files in the data directory. That works without
// signals and across containers, and only for users who could change the log anyway.
//
// The command creates the request. The service removes the previous result, then the request, then
// reloads, and writes the result. So any result that exists after the request has gone belongs to a
// reload that began after the request was made.
const requestName, resultName = "reload.request", "reload.json"

const (
	requestPoll = time.Second           // The service polls for a request.
	resultPoll  = 25 * time.Millisecond // The command polls for the result.

	// acceptTimeout is how long the command waits for the service to begin the reload.
	acceptTime = 10 * time.Second
)

// Reloaded is the result of a reload. The first four lists name targets.
type Reloaded struct {
	Added     []string `json:"added"`
	Changed   []string `json:"changed"`
	Removed   []string `json:"removed"`
	Unchanged []string `json:"unchanged"`
	Warnings  []string `json:"warnings"`
	Error     string   `json:"error,omitempty"` // why the configuration was refused
}

// requested reports whether the service's own user or root has asked for a reload.
func requested(dir string) bool {
	path := filepath.Join(dir, requestName)
	return platform.Exists(path) && platform.IsTrusted(path)
}

// WatchReloads treats each request like a SIGHUP, until ctx ends.
func WatchReloads(ctx context.Context, dir string, reloads chan<- os.Signal) {
	for retry.Sleep(ctx, requestPoll) {
		if requested(dir) {
			select {
			case reloads <- syscall.SIGHUP:
			default: // A reload is already pending.
			}
		}
	}
}

// AcceptReload removes a pending request and the previous result. The service calls it before
// each reload. If it returns true, a command is waiting, and the service must call
// WriteReloadResult.
func AcceptReload(dir string) bool {
	return requested(dir) &&
		gone(filepath.Join(dir, resultName)) &&
		gone(filepath.Join(dir, requestName))
}

// AnswerReload writes the result of an accepted request.
func AnswerReload(dir string, result Reloaded) error {
	text, _ := json.Marshal(result) // Encoding strings cannot fail.
	return platform.ReplaceFile(filepath.Join(dir, resultName), text)
}

// gone removes a file, and reports whether it no longer exists.
func gone(path string) bool {
	err := os.Remove(path)
	return err == nil || errors.Is(err, fs.ErrNotExist)
}

// resultTime is how long the command waits for a reload that has begun.
const resultTime = time.Minute

// RequestReload asks the service of a data directory to reload, and waits for the result.
func RequestReload(ctx context.Context, dir string) (result Reloaded, err error) {
	owner, err := Owner(node.DatabasePath(dir))
	if err != nil {
		return result, err
	}
	if owner == nil {
		return result, fmt.Errorf("outlog is not running on %s; it reads the configuration when you start it", dir)
	}

	// If the file already exists, two commands share one reload.
	request := filepath.Join(dir, requestName)
	if err := platform.CreateFile(request); err != nil && !errors.Is(err, fs.ErrExist) {
		return result, fmt.Errorf("ask for a reload: %w", err)
	}
	return awaitReloadResult(ctx, dir, owner.PID)
}

// awaitReloadResult polls until the service has accepted the request and written the result.
func awaitReloadResult(ctx context.Context, dir string, pid int) (result Reloaded, err error) {
	requestPath := filepath.Join(dir, requestName)
	isAccepted := false
	defer func() {
		// A reload that was reported as failed must not happen later.
		if !isAccepted {
			_ = os.Remove(requestPath)
		}
	}()

	start := time.Now()
	for {
		isAccepted = isAccepted || !platform.Exists(requestPath)
		if isAccepted {
			if text, err := os.ReadFile(filepath.Join(dir, resultName)); err == nil {
				err = json.Unmarshal(text, &result)
				return result, err
			}
		}

		if !Running(node.DatabasePath(dir)) {
			return result, errors.New("outlog stopped before the reload was finished; " +
				"it reads the configuration when you start it")
		}
		elapsed := time.Since(start)
		if !isAccepted && elapsed > acceptTime {
			return result, fmt.Errorf("process %d did not begin a reload within %s; "+
				"if it is still starting, try again; if it is an older version of outlog, restart it",
				pid, human.Duration(acceptTime))
		}
		if elapsed > resultTime {
			return result, fmt.Errorf("the reload has begun, but there is no result after %s; check the service's log",
				human.Duration(resultTime))
		}

		if !retry.Sleep(ctx, resultPoll) {
			return result, ctx.Err()
		}
	}
}
