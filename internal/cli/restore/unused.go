package restore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlitefile"
)

// defaultQuietTime is how long the old files must stay unchanged. An application that opens a connection for each
// request has nothing open in between.
const defaultQuietTime = 2 * time.Second

// watchUnused refuses if a program uses an old file, or has changed it since it was described to the user.
func (r *restorer) watchUnused(ctx context.Context, swaps []swap) error {
	hasOldFile := slices.ContainsFunc(swaps, func(s swap) bool { return s.Stamp != "" })
	if hasOldFile {
		retry.Sleep(ctx, cmp.Or(r.opts.quietTime, defaultQuietTime)-time.Since(r.stagedAt))
	}
	return cmp.Or(ctx.Err(), checkAllUnused(swaps))
}

func checkAllUnused(swaps []swap) error {
	for _, s := range swaps {
		if err := s.checkUnused(); err != nil {
			return err
		}
	}
	return nil
}

// checkUnused refuses a file that is open or has changed. Its program would keep writing into it after the move.
func (s swap) checkUnused() error {
	if !s.IsDatabase {
		return nil
	}
	if sqlitefile.IsInUse(s.Path) || sqlitefile.ReadStamp(s.Path).Text() != s.Stamp {
		return fmt.Errorf("%s is in use, so nothing was restored; stop the application and its workers first", s.Path)
	}
	return nil
}

// checkReplaceable refuses a file that is in use, or cannot be moved.
func (s swap) checkReplaceable() error {
	if err := s.checkUnused(); err != nil {
		return err
	}
	if platform.IsMount(s.Path) {
		return fmt.Errorf("%s is mounted as a single file, and cannot be moved, so nothing was restored; "+
			"mount its folder instead", s.Path)
	}
	return nil
}
