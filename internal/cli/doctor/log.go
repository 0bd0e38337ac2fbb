package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/received"
	"outlog/internal/base/sqlcode"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/program"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/timers"
	"outlog/internal/health"
	"outlog/store"
)

// logChecker has the checks that read a log and its folder directly.
type logChecker struct {
	db     *store.Engine
	reader store.ReadPool
	log    locate.Log
	words  program.Words

	isUsersProgram bool // Only a Go program has tables of its own in the file.
}

// checkAll runs all checks. It stops at the first error, and returns the findings up to then.
func (c logChecker) checkAll(ctx context.Context) (all []health.Reason, err error) {
	checks := []func(context.Context) ([]health.Reason, error){
		c.checkUnofferedRows,
		c.checkPages,
		c.checkEventChecksums,
		c.checkUnroutedTypes,
		c.checkClock,
		c.checkPermissions,
		c.checkUpgradeCopies,
		c.checkTimeForm,
	}

	for _, check := range checks {
		findings, err := check(ctx)
		if err != nil {
			return all, err
		}
		all = append(all, findings...)
	}
	return all, nil
}

// checkUnofferedRows reports the rows that stay in the application's outbox tables.
func (c logChecker) checkUnofferedRows(ctx context.Context) ([]health.Reason, error) {
	if !c.log.SeesImports(c.db) {
		return nil, nil
	}
	return c.log.Sidecar.KeptRows(ctx, c.db)
}

// checkPages runs SQLite's quick check, which reads the whole file.
func (c logChecker) checkPages(ctx context.Context) ([]health.Reason, error) {
	var result string
	err := c.reader.QueryRowContext(ctx, `PRAGMA quick_check(1)`).Scan(&result)
	primaryCode := sqlcode.Of(err) & 0xff
	if primaryCode == sqlite3.SQLITE_ERROR {
		// A table needs a collation or function of the application, so it cannot be checked here.
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	if result == "ok" {
		return nil, nil
	}
	return []health.Reason{health.LogDamaged.Reason(health.DatabaseStage, result, health.AdviceDamaged)}, nil
}

// checkEventChecksums reports the events that do not match their checksums. It reads the whole log.
func (c logChecker) checkEventChecksums(ctx context.Context) (findings []health.Reason, err error) {
	damaged, err := delivery.FindDamagedEvents(ctx, c.db)
	if err != nil {
		return nil, err
	}

	add := func(positions []int64, state, advice string) {
		if len(positions) > 0 {
			events := human.Count(int64(len(positions)), state+" event has", state+" events have")
			detail := fmt.Sprintf("%s changed on the disk, the first at position %d", events, positions[0])
			findings = append(findings, health.EventsDamaged.Reason(health.DatabaseStage, detail,
				"check the disk; "+advice))
		}
	}
	add(damaged.Finished, "delivered", "no delivery is affected, but verify and backup fail until such events are pruned")
	add(damaged.Unfinished, "undelivered",
		"outlog restores such an event from its row before it sends it, or else makes it dead")
	return findings, nil
}

// checkUnroutedTypes reports the types among the last 10,000 events and timers that no consumer receives. It
// reports nothing if the log has no consumers at all.
func (c logChecker) checkUnroutedTypes(ctx context.Context) ([]health.Reason, error) {
	var types string
	err := c.reader.QueryRowContext(ctx, `
		SELECT coalesce(group_concat(e.type, ', '), '')
		FROM (
			SELECT type FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT 10000)
			UNION `+timers.RecentTypesSQL("10000")+`
			ORDER BY type) e
		WHERE NOT `+consumerstate.AnyRoutesType("e.type")).Scan(&types)
	if err != nil {
		return nil, err
	}

	if types == "" {
		return nil, nil
	}
	detail := c.words.UnroutedPrefix + " " + types
	return []health.Reason{health.TypeUnrouted.Reason("consumers", detail, c.words.UnroutedAdvice)}, nil
}

// checkClock reports a clock that is a minute or more behind the time of the last event, unless
// another service's clock has dated that.
func (c logChecker) checkClock(ctx context.Context) ([]health.Reason, error) {
	var aheadMicros int64
	err := c.reader.QueryRowContext(ctx,
		`SELECT coalesce((SELECT iif(`+received.IsOwnSQL+`, created_at, 0) FROM outbox o ORDER BY position DESC LIMIT 1), 0) - ?`,
		c.db.Now().UnixMicro()).Scan(&aheadMicros)
	if err != nil {
		return nil, err
	}

	if aheadMicros < time.Minute.Microseconds() {
		return nil, nil
	}

	detail := fmt.Sprintf("the last event was committed %s in the future",
		human.Duration(time.Duration(aheadMicros)*time.Microsecond))
	tool := platform.BySystem("`timedatectl status`", "`sntp time.apple.com`", "`w32tm /query /status`")
	advice := tool + " shows whether the clock is synchronised"
	return []health.Reason{health.ClockBehind.Reason("clock", detail, advice)}, nil
}

// checkPermissions reports a data directory that other users can access.
func (c logChecker) checkPermissions(context.Context) ([]health.Reason, error) {
	info, err := os.Stat(c.log.Folder())
	if err != nil {
		return nil, err
	}
	isOwnerOnly := info.Mode().Perm()&0o077 == 0
	if runtime.GOOS == "windows" || isOwnerOnly {
		return nil, nil
	}

	detail := fmt.Sprintf("%s has mode %#o", c.log.Folder(), info.Mode().Perm())
	advice := "`chmod 700 " + human.ShellQuote(c.log.Folder()) + "`"
	return []health.Reason{health.DirectoryExposed.Reason(directoryComponent, detail, advice)}, nil
}

// checkUpgradeCopies lists the copies of the log that upgrades have left, with their sizes.
func (c logChecker) checkUpgradeCopies(context.Context) (findings []health.Reason, err error) {
	for _, path := range datadir.UpgradeCopies(filepath.Join(c.log.Folder(), filepath.Base(c.db.Path()))) {
		size, err := platform.DiskUsage(path)
		if err != nil {
			return nil, err
		}
		findings = append(findings, health.UpgradeCopyKept.Reason(health.DiskStage, human.Size(size)+" in "+filepath.Base(path),
			"`"+platform.ByShell("rm ", "cmd /c del ")+human.ShellQuote(path)+"` once you trust the new version"))
	}
	return findings, nil
}

// checkTimeForm notes a Go program's file that stores times in the driver's form, or in their own zones.
func (c logChecker) checkTimeForm(ctx context.Context) ([]health.Reason, error) {
	if !c.isUsersProgram {
		return nil, nil
	}
	isSQLite, isUTC, err := c.db.TimeForm(ctx)
	if err != nil {
		return nil, err
	}
	if isUTC {
		return nil, nil
	}
	if isSQLite {
		return []health.Reason{health.ZonedTimes.Reason(health.DatabaseStage,
			"this file stores each time.Time in its own zone, so SQL compares the times of two zones wrongly; "+
				"a new file, as in your tests, stores UTC",
			"convert the file to UTC; see docs/go/adding.md")}, nil
	}

	return []health.Reason{health.DriverTimes.Reason(health.DatabaseStage,
		"this file stores a time.Time like `2027-03-01 12:00:00 +0000 UTC`, for which date() is NULL; "+
			"a new file, as in your tests, has SQLite's form",
		"convert the stored times, and start once with SQLiteTimes; see docs/go/adding.md")}, nil
}
