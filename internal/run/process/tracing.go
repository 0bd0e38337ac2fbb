package process

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/retry"
	"outlog/internal/run/settings"
)

// TracingErrorMessage is the log message for errors of the OpenTelemetry SDK.
const TracingErrorMessage = "tracing error"

// Tracing is configured only through OpenTelemetry's standard environment variables. It is on if an
// OTLP endpoint is set, or with OTEL_TRACES_EXPORTER=otlp. otlp.go reads the exporter's variables,
// and the SDK reads the others.

const (
	otelDisabled = "OTEL_SDK_DISABLED"
	otelExporter = "OTEL_TRACES_EXPORTER"
	otlpTraces   = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"
)

// errTracingVariable marks a variable whose value outlog does not support. OpenTelemetry asks
// programs to ignore such a value, because the variables are shared with other programs. The errors
// do not quote values that may hold a secret.
var errTracingVariable = errors.New("environment variable ignored")

// parseExporters reads the comma-separated list in OTEL_TRACES_EXPORTER. It returns an error if the
// list has a name other than "otlp" and "none", but its other results are still valid.
func parseExporters() (listsOTLP, listsNone bool, err error) {
	for name := range strings.SplitSeq(os.Getenv(otelExporter), ",") {
		switch strings.ToLower(strings.TrimSpace(name)) {
		case "otlp":
			listsOTLP = true
		case "none":
			listsNone = true
		case "":
			continue
		default:
			err = fmt.Errorf("%w: %s names an unsupported exporter; only otlp is supported",
				errTracingVariable, otelExporter)
		}
	}
	return listsOTLP, listsNone, err
}

// isTracingEnabled reports whether the environment variables turn tracing on.
func isTracingEnabled() bool {
	if strings.EqualFold(os.Getenv(otelDisabled), "true") {
		return false
	}

	listsOTLP, listsNone, _ := parseExporters()
	if listsOTLP {
		return true
	}
	if listsNone {
		return false
	}

	_, hasEndpoint, err := otlpURL()
	if err != nil {
		return false
	}
	return hasEndpoint
}

// IgnoredVariables returns a joined error that lists the OpenTelemetry environment variables whose
// values are invalid or unsupported. It skips those that do not matter because tracing is off.
func IgnoredVariables() error {
	if strings.EqualFold(os.Getenv(otelDisabled), "true") {
		return nil
	}
	_, listsNone, exporterErr := parseExporters()
	if listsNone {
		return exporterErr
	}

	var err error
	if isTracingEnabled() {
		_, err = newOTLPClient()
	} else {
		_, _, err = otlpURL() // An invalid endpoint may be the reason why tracing is off.
	}
	return errors.Join(exporterErr, err)
}

// StartTracing returns a tracer provider, or nil if tracing is off. It also returns a stop
// function, which sends the remaining spans within stopTimeout.
func StartTracing(
	ctx context.Context, log *slog.Logger, version string, stopTimeout time.Duration,
) (trace.TracerProvider, func(), error) {
	if err := IgnoredVariables(); err != nil {
		log.Warn("variables of OpenTelemetry are ignored", "error", err)
	}
	if !isTracingEnabled() {
		return nil, func() {}, nil
	}

	otel.SetLogger(logr.FromSlogHandler(log.Handler()))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { log.Warn(TracingErrorMessage, "error", err) }))
	client, _ := newOTLPClient() // Its error was logged above.
	otlpExporter, err := otlptrace.New(ctx, client)
	if err != nil {
		return nil, nil, fmt.Errorf("export traces: %w", err)
	}

	res, err := resource.New(ctx,
		resource.WithTelemetrySDK(),
		resource.WithAttributes(semconv.ServiceName("outlog"), semconv.ServiceVersion(version)),
		resource.WithFromEnv())
	if err != nil {
		// The resource still has the attributes that could be read.
		log.Warn(TracingErrorMessage, "error", err)
	}
	provider := sdk.NewTracerProvider(sdk.WithBatcher(&loggingExporter{SpanExporter: otlpExporter, log: log}),
		sdk.WithResource(res))
	log.Info("traces are exported", "endpoint", settings.Hosts(client.url))

	return provider, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			log.Warn("the last spans were not exported in time", "error", err)
		}
	}, nil
}

// loggingExporter logs when exports begin to fail and when they work again.
type loggingExporter struct {
	sdk.SpanExporter
	log    *slog.Logger
	outage retry.Outage
}

// ExportSpans exports spans, and logs the start and the end of an outage. It always returns nil,
// because the SDK would log every single error.
func (e *loggingExporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	// Report ignores errors once its context has ended, but a timeout should be logged too.
	e.outage.Report(context.WithoutCancel(ctx), e.log, err,
		"traces are not exported and are lost", "traces are exported again")
	return nil
}
