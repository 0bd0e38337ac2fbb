package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/failpoint"
	"outlog/node"
)

// slowSync is how long an SD card takes for a sync.
const slowSync = 10 * time.Millisecond

// benchSlowDisk measures appends on a slow disk. Both variants simulate the disk by sleeping
// after each sync.
func (b *Bench) slowDisk(ctx context.Context) error {
	perCaller := max(1, b.size.appends/200)
	for _, callers := range []int{1, 8, 64} {
		outlog := side{"outlog", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
			slow := failpoint.At(failpoint.StoreSync, 0, func() error {
				time.Sleep(slowSync)
				return nil
			})
			nd, err := openNode(ctx, dir, node.Options{Failpoint: slow})
			if err != nil {
				return s, err
			}

			n := perCaller * callers
			s, err = timed(func() (int, error) {
				return n, each(callers, n, func(i int) error {
					_, err := place(ctx, nd, i)
					return err
				})
			})
			return s, errors.Join(err, nd.Close())
		}}

		alone := side{"one transaction each", "orders/s", func(_ context.Context, dir string) (sample, error) {
			return commitEach(dir, callers, max(1, perCaller/callers), slowSync)
		}}

		all, err := b.compare(ctx, b.size.rounds, outlog, alone)
		if err != nil {
			return err
		}
		b.found(fmt.Sprintf("a disk with %v per sync, %d callers", slowSync, callers),
			all.rates(outlog),
			all.rates(alone),
			all.ratio(outlog, alone),
		)
	}
	return nil
}
