package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/program"
	"outlog/internal/source/intake"
	"outlog/store"
)

// logChecker has the checks that read a log and its folder directly.
type log struct {
	db     *store.DB
	folder string
	words  program.Words
}

// checkAll runs all checks. It stops at the first error, and returns the findings up to then.
func (l log) checkAll(ctx context.Context) (all []health.Reason, err error) {
	checks := []func(context.Context) ([]health.Reason, error){
		l.unofferedRows,
		l.pages,
		l.changedEvents,
		l.types,
		l.clock,
		l.modes,
		l.upgradeCopies,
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

// unofferedRows reports the rows that stay in the application's tables because no target was offered their events.
func (l log) unofferedRows(ctx context.Context) (list []health.Reason, err error) {
	current, err := intake.IsMigrated(ctx, l.db)
	if err != nil {
		return nil, err
	}
	if !current {
		return nil, nil
	}

	files, err := intake.KnownSources(ctx, l.db)
	if err != nil {
		return list, err
	}
	for _, file := range files {
		_, unoffered, err := file.Remaining(ctx, l.db)
		if err != nil {
			return list, err
		}
		if unoffered > 0 && !file.KeepsRows {
			list = append(list, health.RowsKept.Reason(health.Stage(health.SourceStage, file.Path),
				human.Count(unoffered, "row stays", "rows stay")+", because no target was offered the events",
				"a new target with `from: beginning` gets those that are still in the log; delete the rows yourself if no target needs them"))
		}
	}
	return list, nil
}

// checkPages runs SQLite's quick check, which reads the whole file.
func (l log) pages(ctx context.Context) ([]health.Reason, error) {
	var first string
	err := private.Reader(l.db).QueryRowContext(ctx, `PRAGMA quick_check(1)`).Scan(&first)
	primaryCode := sqlcode.Of(err) & 0xff
	if primaryCode == sqlite3.SQLITE_ERROR {
		// A table needs a collation or function of the application, so it cannot be checked here.
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	if first == "ok" {
		return nil, nil
	}
	return []health.Reason{health.LogDamaged.Reason(health.DatabaseStage, first, health.AdviceDamaged)}, nil
}

// changedEvents reports the events that do not match their checksums. It reads the whole log.
func (l log) changedEvents(ctx context.Context) (list []health.Reason, err error) {
	changed, err := delivery.FindDamagedEvents(ctx, l.db)
	if err != nil {
		return nil, err
	}

	add := func(positions []int64, state, advice string) {
		if len(positions) > 0 {
			events := human.Count(int64(len(positions)), state+" event has", state+" events have")
			detail := fmt.Sprintf("%s changed on the disk, the first at position %d", events, positions[0])
			list = append(list, health.EventsDamaged.Reason(health.DatabaseStage, detail, "check the disk; "+advice))
		}
	}
	add(changed.Finished, "delivered", "no delivery is affected, but verify and backup fail until such events are pruned")
	add(changed.Unfinished, "undelivered", "outlog restores such an event from its row before it sends it, or else makes it dead")
	return list, nil
}

// types reports the types of recent events that no consumer has a route for.
func (l log) types(ctx context.Context) ([]health.Reason, error) {
	var types string
	err := private.Reader(l.db).QueryRowContext(ctx, `
		SELECT coalesce(group_concat(e.type, ', '), '')
		FROM (
			SELECT DISTINCT type
			FROM (SELECT type FROM outbox ORDER BY position DESC LIMIT 10000)
			ORDER BY type) e
		WHERE EXISTS (SELECT 1 FROM outlog_consumers)
		  AND NOT EXISTS (
			SELECT 1 FROM outlog_consumers c
			WHERE `+consumerstate.RoutesType("e.type", "c.types")+`)`).Scan(&types)
	if err != nil {
		return nil, err
	}

	if types == "" {
		return nil, nil
	}
	return []health.Reason{health.TypeUnrouted.Reason("consumers", l.words.Untaken+" "+types, l.words.UntakenAdvice)}, nil
}

// checkClock reports a clock that is a minute or more behind the time of the last event.
func (l log) clock(ctx context.Context) ([]health.Reason, error) {
	var ahead int64
	err := private.Reader(l.db).QueryRowContext(ctx,
		`SELECT coalesce((SELECT created_at FROM outbox ORDER BY position DESC LIMIT 1), 0) - ?`,
		l.db.Now().UnixMicro()).Scan(&ahead)
	if err != nil {
		return nil, err
	}

	if ahead < time.Minute.Microseconds() {
		return nil, nil
	}

	detail := fmt.Sprintf("the last event was committed %s in the future", human.Duration(time.Duration(ahead)*time.Microsecond))
	tool := platform.BySystem("`timedatectl status`", "`sntp time.apple.com`", "`w32tm /query /status`")
	return []health.Reason{health.ClockBehind.Reason("clock", detail, tool+" shows whether the clock is synchronised")}, nil
}

// checkPermissions reports a data directory that other users can access.
func (l log) modes(context.Context) ([]health.Reason, error) {
	info, err := os.Stat(l.folder)
	if err != nil {
		return nil, err
	}
	isOwnerOnly := info.Mode().Perm()&0o077 == 0
	if runtime.GOOS == "windows" || isOwnerOnly {
		return nil, nil
	}

	detail := fmt.Sprintf("%s has mode %#o", l.folder, info.Mode().Perm())
	return []health.Reason{health.DirectoryExposed.Reason(directory, detail, "`chmod 700 "+human.ShellQuote(l.folder)+"`")}, nil
}

// upgradeCopies lists the copies of the log that upgrades have left, with their sizes.
func (l log) upgradeCopies(context.Context) (list []health.Reason, err error) {
	entries, err := os.ReadDir(l.folder)
	if err != nil {
		return nil, err
	}

	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), filepath.Base(l.db.Path())+".before-migration-") {
			continue
		}

		path := filepath.Join(l.folder, entry.Name())
		size, err := platform.DiskUsage(path)
		if err != nil {
			return nil, err
		}
		list = append(list, health.UpgradeCopyKept.Reason(health.DiskStage, human.Size(size)+" in "+entry.Name(),
			"`"+platform.ByShell("rm ", "cmd /c del ")+human.ShellQuote(path)+"` once you trust the new version"))
	}
	return list, nil
}
