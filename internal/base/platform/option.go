package platform

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"
)

// ResolveOption sets *value to defaultValue if it is zero, and then checks that it lies in the
// inclusive range. field is the option's name for the error message.
func ResolveOption[T int | time.Duration](field string, value *T, defaultValue, minValue, maxValue T) error {
	if *value == 0 {
		*value = defaultValue
	}
	if *value < minValue || *value > maxValue {
		return fmt.Errorf("%s = %v, must be %v to %v", field, *value, minValue, maxValue)
	}
	return nil
}

// LoggerOrDefault returns l. If l is nil, it returns a logger that passes only warnings and errors
// to slog.Default().
func LoggerOrDefault(l *slog.Logger) *slog.Logger {
	return cmp.Or(l, slog.New(warningFilter{slog.Default().Handler()}))
}

// warningFilter drops log records below the warning level.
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

// Failpoint calls a test's failpoint hook, unless the hook is nil.
func Failpoint(hook func(point string) error, point string) error {
	if hook == nil {
		return nil
	}
	return hook(point)
}
