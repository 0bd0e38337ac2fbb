package cli

import (
	"io"
	"log/slog"
	"os"
	"time"
)

// logFlags are the flags of commands that log.
type logFlags struct {
	LogFormat string     `default:"auto" enum:"auto,text,json" placeholder:"FORMAT" help:"Log as text or json; auto: text on a terminal, json elsewhere (${default})."`
	LogLevel  slog.Level `default:"info" placeholder:"LEVEL" help:"Minimum log level: debug, info, warn or error (${default})."`
}

// logger writes to w as the flags say. Each part of the program adds its component.
func (f logFlags) logger(w io.Writer) *slog.Logger {
	o := &slog.HandlerOptions{Level: f.LogLevel, ReplaceAttr: readableDuration}
	file, isFile := w.(*os.File)
	if f.LogFormat == "text" || f.LogFormat == "auto" && isFile && isTerminal(file) {
		return slog.New(slog.NewTextHandler(w, o))
	}
	return slog.New(slog.NewJSONHandler(w, o))
}

// readableDuration writes a duration with three digits: 5.72s, not 5719283012 (as in
// JSON) or 5.719283012s.
func readableDuration(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() != slog.KindDuration {
		return a
	}
	d, unit := a.Value.Duration(), time.Nanosecond
	for unit < time.Second && d.Abs() >= 1000*unit {
		unit *= 10
	}
	return slog.String(a.Key, d.Round(unit).String())
}

// component names the part of the program that logs.
const component = "component"
