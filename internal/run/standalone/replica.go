package standalone

// The binary has both optional parts. A user's program chooses for itself.
import (
	_ "outlog/node/parquet"
	_ "outlog/replica"
)
