// Package process sets up the infrastructure of a long-running process: logging, the export of
// traces, and the tuning of the garbage collector.
package process

import (
	"fmt"
	"io"
	"log/slog"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/cli/program"
	"outlog/internal/run/settings"
)

// NewLogger returns the logger of a service. It passes every text and error through redact.
// Each part of the program adds its component. In JSON, times are in UTC.
func NewLogger(w io.Writer, config *settings.Config, redact func(string) string) *slog.Logger {
	formatAttr := func(_ []string, a slog.Attr) slog.Attr {
		switch v := a.Value.Any().(type) {
		case time.Duration:
			return slog.String(a.Key, readableDuration(v))
		case string, error:
			return slog.String(a.Key, redact(fmt.Sprint(v)))
		}
		return a
	}
	opts := &slog.HandlerOptions{Level: config.Level(), ReplaceAttr: formatAttr}

	if IsInteractive(w, config) {
		return slog.New(plainHandler{out: w, options: opts, words: program.Run().Words})
	}
	wantsText := config.LogFormat == "text" || (config.LogFormat == "auto" && isTerminal(w))
	if wantsText {
		return slog.New(slog.NewTextHandler(w, opts))
	}

	opts.ReplaceAttr = func(groups []string, a slog.Attr) slog.Attr {
		if a.Value.Kind() == slog.KindTime {
			return slog.Time(a.Key, a.Value.Time().UTC())
		}
		return formatAttr(groups, a)
	}
	return slog.New(slog.NewJSONHandler(w, opts))
}

// readableDuration writes a duration with three digits: 5.72s, not 5719283012 (as in
// JSON) or 5.719283012s.
func readableDuration(d time.Duration) string {
	unit := time.Nanosecond
	for unit < time.Second && d.Abs() >= 1000*unit {
		unit *= 10
	}
	return d.Round(unit).String()
}

// IsInteractive reports whether to log in the plain format for people: the service is `outlog run`,
// no format is configured, and w is a terminal.
func IsInteractive(w io.Writer, config *settings.Config) bool {
	return config.Service() == settings.Run && config.LogFormat == "auto" && isTerminal(w)
}

func isTerminal(w io.Writer) bool {
	if q, ok := w.(*LogQueue); ok {
		w = q.out
	}
	return platform.IsTerminal(w)
}
