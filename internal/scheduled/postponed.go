package scheduled

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
)

// maxPostponement is how long a job may keep returning Later once its next time is due. It counts from the first
// Later to the latest, so a single one is never reported, however long it is.
const maxPostponement = 15 * time.Minute

// postponedReasons reports a consumer that keeps postponing a run although the schedule's next time has come. Its
// health would not show that, because Later is no failure.
func (s *source) postponedReasons(ctx context.Context, stage string, r runner, last *stepResult) ([]health.Reason, error) {
	isScheduleWaiting := errors.Is(last.err, errBusy)
	isJob := r.NamesType || r.HasRouteForType
	if r.IsPaused || !r.IsActive || (!isJob && !isScheduleWaiting) {
		return nil, nil
	}

	run, found, err := delivery.PostponedRun(ctx, s.host.DB.Reader(), r.Name, s.event)
	if err != nil {
		return nil, err
	}
	if !found || run.Latest.Sub(run.First) < maxPostponement {
		return nil, nil
	}

	// The schedule does not wait if another consumer is ready, but has then appended a later run.
	if !isScheduleWaiting && run.Position >= last.lastPosition {
		return nil, nil
	}

	detail := fmt.Sprintf("consumer %s has postponed the run %s again and again for %s, and the next is due: %s",
		human.Printable(r.Name), run.EventID, human.Duration(run.Latest.Sub(run.First)),
		human.Printable(retry.FirstLine(run.Reason)))
	advice := "provide what the job waits for; if it may wait for its next run, let it return nil instead of Later"
	return []health.Reason{health.RunPostponed.ReasonSince(stage, run.First, detail, advice)}, nil
}
