package platform

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"
)

// Option gives an option that is 0 its default. It returns an error, which names the
// field, unless the option is from low to top.
func Option[T int | time.Duration](field string, value *T, defaultValue, minValue, maxValue T) error {
	if *value == 0 {
		*value = defaultValue
	}
	if *value < minValue || *value > maxValue {
		return fmt.Errorf("%s = %v, must be %v to %v", field, *value, minValue, maxValue)
	}
	return nil
}

// LoggerOption gives an option that is nil its default: warnings and errors go to slog.Default().
func LoggerOption(l *slog.Logger) *slog.Logger {
	return cmp.Or(l, slog.New(warningFilter{slog.Default().Handler()}))
}

// warningFilter drops what is less than a warning.
type warningFilter struct{ slog.Handler }

func (w warningFilter) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && w.Handler.Enabled(ctx, level)
}

func (w warningFilter) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warningFilter{w.Handler.WithAttrs(attrs)}
}

func (w warningFilter) WithGroup(name string) slog.Handler {
	return warningFilter{w.Handler.WithGroup(name)}
}

// Failpoint calls the option of that name at a point, if it is set.
func Failpoint(hook func(point string) error, point string) error {
	if hook == nil {
		return nil
	}
	return hook(point)
}
