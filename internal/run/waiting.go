package run

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/gofrs/flock"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/base/web"
	"outlog/internal/deliver/webhook"
	"outlog/internal/health/notify"
	"outlog/internal/run/alarms"
	"outlog/internal/run/intake"
	"outlog/internal/service"
	"outlog/node"
	"outlog/store"
)

const (
	// The delay between two starts of the service doubles from minRetryDelay up to maxRetryDelay.
	minRetryDelay = time.Second
	maxRetryDelay = 30 * time.Second

	// waitPollInterval is how often a waiting outlog checks whether it should try again early.
	waitPollInterval = 100 * time.Millisecond

	// alarmDelay is how long outlog waits before it sends an alarm. It is long enough for a
	// deployment or a repair.
	alarmDelay = 5 * time.Minute

	betweenRunsReason = "it is stopping, or about to start again"
)

// waitState is an Application's state while the child runs but the service cannot.
type waitState struct {
	// fallbackHandler responds to HTTP requests while the service is down.
	fallbackHandler atomic.Pointer[http.Handler]
	// attemptStartedAt is when the last start of the service began. It is zero if that start
	// succeeded.
	attemptStartedAt time.Time

	afterHandOver  bool         // See isHandOver.
	overlap        overlapTimes // nil once the targets have started
	restore        restoreWatch
	statusFileLock *flock.Flock // nil unless a waitStatus is published

	stopKeepAlive func() // nil while the service runs
	reason        string // The last reported reason for waiting.
	retryDelay    time.Duration
	downSince     time.Time // When this or another outlog last ran the service.
	nextAlarmAt   time.Time
	alarmSent     bool
}

// setFallbackReason sets the reason in the 503 responses that clients get while the service is
// down.
func (a *Application) setFallbackReason(reason string) {
	a.fallbackHandler.Store(new(web.Unavailable(a.config.access(a.generatedToken), reason)))
}

func (a *Application) serveFallback(w http.ResponseWriter, r *http.Request) {
	(*a.fallbackHandler.Load()).ServeHTTP(w, r)
}

// stopWaiting resets the state that outlog keeps while its service is down: the stand-in pings to
// systemd's watchdog, the status file for commands, the retry delay and the alarm.
func (a *Application) stopWaiting() {
	if a.stopKeepAlive != nil {
		a.stopKeepAlive()
	}

	withdrawWaitStatus(a.statusFileLock)
	a.statusFileLock = nil
	a.stopKeepAlive = nil
	a.reason = ""
	a.retryDelay = 0
	a.alarmSent = false
}

// waitToRetry handles a service that has failed or stopped with the given cause. It reports the
// cause, and starts the child if necessary. It returns when the service should be started again, or
// when the child has exited.
func (a *Application) waitToRetry(cause error) {
	var startDuration time.Duration
	if !a.attemptStartedAt.IsZero() {
		startDuration = time.Since(a.attemptStartedAt)
	}
	a.attemptStartedAt = time.Time{}

	a.recordOutage(cause)
	a.recordOverlap(a.config.Targets) // New targets will get the events from now on.

	// Until the service is back, HTTP clients get 503 and the reason.
	_ = a.openPort() // The next start reports a port that is taken.
	a.reportWaitReason(cause)
	a.port.StartFallback()

	isOwnedByOther := errors.Is(cause, platform.ErrOwned)
	if !a.hasChildStarted() {
		a.startChildBeforeService(isOwnedByOther)
	}

	// Save which rows existed before the child started, so that `--from now` skips only those. Do not
	// write to a directory that another process or a restore is using.
	if !isOwnedByOther && !a.restore.pending {
		_ = saveMarksIfAbsent(a.config.Dir, a.marks) // After an error, this process still has them in memory.
	}

	a.retryDelay = min(max(2*a.retryDelay, minRetryDelay), maxRetryDelay)
	a.sleepUntilRetry(startDuration, a.afterHandOver)
}

// recordOutage notes that the service is down, and what follows from the cause: whether an alarm is
// still needed, and whether to wait for another process or for a restore.
func (a *Application) recordOutage(cause error) {
	// During an outage, KeepAlive pings systemd's watchdog in place of the service.
	isNewOutage := a.stopKeepAlive == nil
	wasRunning := isNewOutage && a.hasChildStarted()
	if isNewOutage {
		ctx, stop := context.WithCancel(a.untilChildExit)
		go service.KeepAlive(ctx, a.Log)
		a.stopKeepAlive = stop
		a.resetOutageClock(time.Now())
	}
	if service.IsLogLost(cause) {
		a.alarmSent = true // The service has sent an alarm before it stopped.
	}
	a.afterHandOver = isHandOver(cause)

	// If the log disappeared under the running service, an operator may be restoring a backup.
	a.restore.pending = errors.Is(cause, store.ErrReplaced) && wasRunning
	a.restore.poll(a.config.Dir, time.Now())
}

// isHandOver reports whether the service is down only because another process or a recovery needs
// the log, rather than because of a failure.
func isHandOver(cause error) bool {
	if owned, ok := errors.AsType[*platform.OwnedError](cause); ok {
		// The previous release would use the same path. An owner that has opened the file under
		// another name is a conflict.
		return !owned.OtherName
	}
	return errors.Is(cause, ErrStartAgain) || errors.Is(cause, ErrTakeOver)
}

// reportWaitReason explains why the service is not running: in HTTP responses, in the status file
// for commands, and in the process's log. It writes the last two only if the reason has changed.
func (a *Application) reportWaitReason(cause error) {
	if a.restore.pending {
		cause = errAwaitsRestore
	}
	if errors.Is(cause, intake.ErrFrom) {
		cause = fmt.Errorf("%w. To choose without a restart, "+
			"run `outlog recover --from beginning` or `outlog recover --from now`", cause)
	}

	dir := a.config.Redact(platform.Absolute(a.config.Dir))
	reason := human.AddDirFlag(a.Explain(a.config, cause), dir)

	a.setFallbackReason(reason)
	if reason == a.reason {
		return
	}
	a.reason = reason

	status := waitStatus{
		Reason:        reason,
		Since:         a.downSince,
		AwaitsRestore: a.restore.pending,
		Address:       a.address(),
	}
	lock, err := status.publish(a.config.Dir)
	if err != nil {
		a.Log.Warn("commands cannot show why outlog waits", "error", err)
	}
	withdrawWaitStatus(a.statusFileLock)
	a.statusFileLock = lock

	if isHandOver(cause) { // Waiting for another process to release the log is no failure.
		a.Log.Info("outlog waits, and the application runs", "reason", reason, "http", a.address())
	} else {
		a.Log.Error("outlog waits, and the application runs", "reason", reason, "http", a.address())
	}
}

// startChildBeforeService starts the child although the service is not running. It first marks the
// last row of each file, so that a later `--from now` does not skip the child's rows.
func (a *Application) startChildBeforeService(isOwnedByOther bool) {
	if isOwnedByOther {
		// The process that owns the log reads the files, so no rows need to be marked.
		a.startChild(&intake.Marks{At: time.Now()})
		return
	}

	if len(a.config.Capture) > 0 {
		a.Log.Warn("the application starts before outlog; " +
			"changes that it makes before a table's first scan produce no separate events")
	}
	a.startChild(a.config.markSources(a.untilStopSignal))
}

// sleepUntilRetry returns when the service should be started again, or when the child has exited.
// Meanwhile it sends an alarm if the service stays down. startDuration is how long the failed start
// took.
//
// It always waits while another process needs the data directory. If that was the only obstacle
// (afterHandOver), it then returns at once. Otherwise it waits for the retry delay, which a
// restore, a reload request or a changed file cuts short.
func (a *Application) sleepUntilRetry(startDuration time.Duration, afterHandOver bool) {
	// A failed start may have read the whole log, so a slow start is repeated less often.
	const slowStartFactor = 10
	delay := max(a.retryDelay, slowStartFactor*startDuration)

	database := node.DatabasePath(a.config.Dir)
	startedAt := time.Now()
	initialModTimes := a.modTimes()
	// Starting at zero makes the first poll read the configuration file, which may have been edited
	// during the last start.
	var configModTime int64

	for retry.Sleep(a.untilChildExit, waitPollInterval) {
		if a.awaitRestore() {
			return
		}
		if at := modifiedAt(a.config.File); at != configModTime {
			configModTime = at
			a.recordEditedTargets()
		}

		owner, owned, _ := platform.OwnerOf(database) // The next start reports an error.
		isServedByOther := owned && owner.Address != ""
		if isServedByOther {
			a.resetOutageClock(time.Now())
		}
		a.alarmIfDue()
		if owned || platform.IsReleaseRequested(database) {
			continue
		}

		select {
		case <-a.Reloads:
			return
		default:
		}

		// A change to the configuration or the data directory may have fixed the cause. It shortens
		// the delay instead of ending it, because other programs may change the directory all the
		// time.
		mayBeFixed := a.modTimes() != initialModTimes || a.config.hasNewRecoveryChoice()
		if mayBeFixed {
			delay = min(delay, minRetryDelay+startDuration)
		}
		if afterHandOver || time.Since(startedAt) >= delay {
			return
		}
	}
}

// awaitRestore waits for an operator to restore a data directory that has disappeared, or for the
// child to exit. It reports whether it had to wait.
func (a *Application) awaitRestore() bool {
	a.restore.poll(a.config.Dir, time.Now())
	if !a.restore.pending {
		return false
	}

	a.reportWaitReason(errAwaitsRestore)
	for a.restore.pending && retry.Sleep(a.untilChildExit, waitPollInterval) {
		a.alarmIfDue()
		a.restore.poll(a.config.Dir, time.Now())
	}
	return true
}

// recordEditedTargets reads the configuration again while the service is down, and notes the
// current time for each new target or type. They get the events since then once the service runs.
func (a *Application) recordEditedTargets() {
	edited, err := a.config.ReadAgain(a.Read)
	if err != nil {
		return // The next start reports it.
	}
	a.recordOverlap(edited.Targets)
}

// modTimes returns when the data directory and the configuration file were modified.
func (a *Application) modTimes() [2]int64 {
	return [2]int64{modifiedAt(a.config.Dir), modifiedAt(a.config.File)}
}

func modifiedAt(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.ModTime().UnixNano()
}

// resetOutageClock restarts the countdown to the alarm.
func (a *Application) resetOutageClock(now time.Time) {
	a.downSince = now
	a.nextAlarmAt = now.Add(alarmDelay)
}

// alarmIfDue sends an alarm once the service has been down for alarmDelay. It sends only one alarm
// for each outage, and retries a failed attempt each minute.
func (a *Application) alarmIfDue() {
	if a.alarmSent || a.config.Notify == nil || time.Now().Before(a.nextAlarmAt) {
		return
	}

	recipient := alarms.NewRecipient(a.config.Config, a.alarmSecret())
	database := a.config.Redact(platform.Absolute(node.DatabasePath(a.config.Dir)))
	err := recipient.SendStartFailure(a.untilChildExit, database, a.reason, a.downSince)
	a.nextAlarmAt = time.Now().Add(time.Minute)

	switch {
	case err == nil:
		a.alarmSent = true
		a.Log.Info("notification sent", "to", recipient.Name, "kind", "alarm")
	case errors.Is(err, notify.ErrSkipped):
		a.alarmSent = true
	default:
		a.Log.Warn("notification not sent, trying again", "to", recipient.Name, "error", retry.FirstLine(err.Error()))
	}
}

// alarmSecret returns the secret that signs the alarm. The stored secret may be unavailable,
// because the data directory may be the very problem. A random secret is then better than no alarm,
// since most recipients check no signature.
func (a *Application) alarmSecret() webhook.Secret {
	if !platform.Exists(a.config.Dir) || a.restore.pending {
		return webhook.NewSecret()
	}

	secret, err := webhook.GeneratedSecret(a.config.Dir, notify.RecipientKey)
	if err != nil {
		return webhook.NewSecret()
	}
	return secret
}
