package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/failpoint"
	"outlog/internal/host"
	"outlog/node"
)

// slowSync is how long an SD card takes for a sync.
const slowSync = 10 * time.Millisecond

// benchSlowDisk measures appends on a slow disk. Both variants simulate the disk by sleeping
// after each sync.
func (b *Bench) benchSlowDisk(ctx context.Context) error {
	perCaller := max(1, b.size.appends/200)
	for _, callers := range []int{1, 8, 64} {
		outlog := variant{"outlog", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
			const everyTime = 0
			slowSyncHook := failpoint.At(failpoint.StoreSync, everyTime, func() error {
				time.Sleep(slowSync)
				return nil
			})
			nd, err := openNode(ctx, dir, node.Options{Engine: host.Options{Failpoint: slowSyncHook}})
			if err != nil {
				return s, err
			}

			n := perCaller * callers
			s, err = timed(func() (int, error) {
				return n, runConcurrently(callers, n, func(i int) error {
					_, err := placeOrder(ctx, nd, i)
					return err
				})
			})
			return s, errors.Join(err, nd.Close())
		}}

		singleCommits := variant{"one transaction each", "orders/s", func(_ context.Context, dir string) (sample, error) {
			return timeSingleCommits(dir, callers, max(1, perCaller/callers), slowSync)
		}}

		results, err := b.compare(ctx, b.size.rounds, outlog, singleCommits)
		if err != nil {
			return err
		}
		b.addFigures(fmt.Sprintf("a disk with %v per sync, %d callers", slowSync, callers),
			results.rates(outlog),
			results.rates(singleCommits),
			results.ratio(outlog, singleCommits),
		)
	}
	return nil
}
