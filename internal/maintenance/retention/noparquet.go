//go:build noparquet

package retention

import (
	"fmt"
	"io"
	"iter"

	"outlog/outbox"
)

var errNoParquet = fmt.Errorf("%w: this program was built without Parquet (build tag noparquet)", ErrFormat)

func writeParquet(io.Writer, iter.Seq[*outbox.Record]) error { return errNoParquet }

func readParquet(string) ([]archivedEvent, error) { return nil, errNoParquet }
