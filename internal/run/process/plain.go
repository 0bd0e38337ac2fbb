package process

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/cli/program"
)

// plainHandler formats log lines for a terminal that outlog may share with the application:
//
//	14:03:07 outlog WARN message (key: value, key: value)
type plainHandler struct {
	out     io.Writer // It must be safe for concurrent use.
	options *slog.HandlerOptions
	words   program.Words
	attrs   []slog.Attr
}

func (h plainHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= h.options.Level.Level()
}

func (h plainHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.attrs = slices.Concat(h.attrs, attrs)
	return h
}

func (h plainHandler) WithGroup(string) slog.Handler { return h }

// Handle writes a record as one line, such as "14:03:07 outlog WARN message (key: value)". It
// translates the engine's terms for the user, for example "consumer" to "target".
func (h plainHandler) Handle(_ context.Context, record slog.Record) error {
	line := record.Time.Format(time.TimeOnly) + " outlog "
	if record.Level != slog.LevelInfo {
		line += record.Level.String() + " "
	}
	line += h.formatValue(slog.String(slog.MessageKey, record.Message))

	var details []string
	for _, a := range slices.AppendSeq(slices.Clone(h.attrs), record.Attrs) {
		text := h.formatValue(a)
		if a.Key == "what" {
			// The value of this key is one of the engine's terms, such as "redriven".
			text = h.words.Term(text)
		}
		if text != "" && a.Key != "component" {
			details = append(details, h.words.Term(a.Key)+": "+text)
		}
	}
	if len(details) > 0 {
		line += " (" + strings.Join(details, ", ") + ")"
	}

	_, err := io.WriteString(h.out, line+"\n")
	return err
}

// formatValue returns an attribute's value, redacted and without control characters.
func (h plainHandler) formatValue(a slog.Attr) string {
	a.Value = a.Value.Resolve()
	return human.Printable(h.options.ReplaceAttr(nil, a).Value.String())
}
