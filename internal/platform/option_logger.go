package platform

import (
	"cmp"
	"context"
	"log/slog"
)

// LoggerOption gives an option that is nil its default: warnings and errors go to slog.Default().
func LoggerOption(l *slog.Logger) *slog.Logger {
	return cmp.Or(l, slog.New(warnings{slog.Default().Handler()}))
}

// warnings drops what is less than a warning.
type warnings struct{ slog.Handler }

func (w warnings) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && w.Handler.Enabled(ctx, level)
}

func (w warnings) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warnings{w.Handler.WithAttrs(attrs)}
}

func (w warnings) WithGroup(name string) slog.Handler { return warnings{w.Handler.WithGroup(name)} }
