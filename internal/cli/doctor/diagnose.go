package doctor

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/status"
	"outlog/internal/health"
)

// Thresholds above which a figure becomes a finding.
const (
	largeWALBytes      = 256 << 20
	fullSoonThreshold  = 7 * 24 * time.Hour
	fullLaterThreshold = 30 * 24 * time.Hour
)

// diagnose turns a status and a disk forecast into findings. startAdvice says how to start the
// log's program.
func diagnose(snapshot *status.Document, forecast admin.Forecast, startAdvice string) []health.Reason {
	list := slices.Concat(diagnoseProcess(snapshot, startAdvice), snapshot.Health)
	if snapshot.Running != nil && !snapshot.Program.IsRun { // `outlog run` reports its removed targets itself.
		list = append(list, diagnoseRemovedConsumers(snapshot.Consumers)...)
	}
	return append(list, diagnoseDisk(snapshot, forecast)...)
}

// diagnoseProcess reports a node that is not running, or whose status could not be fetched.
func diagnoseProcess(snapshot *status.Document, startAdvice string) []health.Reason {
	switch {
	case snapshot.IsWaiting(), slices.ContainsFunc(snapshot.Health, health.RunFailed.Is): // snapshot.Health has the reason.
		return nil
	case snapshot.Owner == nil:
		return []health.Reason{health.NotRunning.Reason(health.ProcessStage,
			"outlog is not running, so nothing is delivered; stored events are safe", startAdvice)}
	case snapshot.Owner.Address == "":
		command := fmt.Sprintf(platform.ByShell("`ps -p %d`", "`tasklist /fi \"pid eq %d\"`"), snapshot.Owner.PID)
		return []health.Reason{health.ServesNoHTTP.Reason(health.ProcessStage,
			fmt.Sprintf("process %d owns the directory, and serves no HTTP", snapshot.Owner.PID),
			command+" shows the process; if it is your own Go program, call ops.Serve in it, see docs/go/embedding.md")}
	case snapshot.Running == nil:
		return []health.Reason{health.NotAnswering.Reason(health.ProcessStage, snapshot.RunningError,
			"if the service has a token, set OUTLOG_TOKEN; otherwise check its log")}
	}
	return nil
}

// diagnoseRemovedConsumers reports consumers that the running program no longer has, and whose
// cursors keep events from being pruned.
func diagnoseRemovedConsumers(consumers []health.Consumer) (findings []health.Reason) {
	for _, c := range consumers {
		if !c.Running && c.LagEvents > 0 {
			findings = append(findings, health.TargetUnconfigured.Reason(health.ConsumerComponent(c.Name),
				fmt.Sprintf("the running program does not have it, and events after position %d are kept for it",
					c.Position),
				"`outlog targets remove "+human.ShellQuote(c.Name)+"`, unless a program will have it again"))
		}
	}
	return findings
}

// diagnoseDisk reports a large WAL, a disk that will be full soon, and the stores that the
// broker has left. It needs no running node.
func diagnoseDisk(snapshot *status.Document, forecast admin.Forecast) (findings []health.Reason) {
	add := func(kind *health.Kind, detail, advice string) {
		findings = append(findings, kind.Reason(health.DiskStage, detail, advice))
	}
	log := locate.Log{Path: snapshot.Dir}

	if snapshot.Bytes.WAL > largeWALBytes {
		detail := "the write-ahead log has " + human.Size(snapshot.Bytes.WAL)
		if r := snapshot.WAL.Oldest; r != nil {
			detail += ", kept for a read since " + r.Since.UTC().Format(time.RFC3339) + ": " + r.Query
		}
		add(health.WALLarge, detail,
			health.OpenFilesTool+" shows the programs that have "+human.ShellQuote(log.Database())+" open")
	}

	spaceDetail := fmt.Sprintf("%s free; %s", human.Size(snapshot.Bytes.Free), ForecastText(forecast))
	switch {
	case forecast.ReliableEstimate > 0 && forecast.ReliableEstimate < fullSoonThreshold:
		add(health.FullSoon, spaceDetail, "`outlog prune --help` shows how to remove old events")
	case forecast.ReliableEstimate > 0 && forecast.ReliableEstimate < fullLaterThreshold:
		add(health.FullLater, spaceDetail,
			"set retention and forget (in Go, Retention and Forget); see docs/reference/retention.md")
	}

	if quarantinePath := log.Stream() + datadir.BadStreamSuffix; snapshot.Bytes.Quarantine > 0 {
		add(health.StoreQuarantined, human.Size(snapshot.Bytes.Quarantine)+" in "+filepath.Base(quarantinePath),
			removeFolderCommand(quarantinePath)+" after you have examined it")
	}
	if !snapshot.Relay.Exists() && snapshot.Bytes.Stream > 0 {
		detail := human.Size(snapshot.Bytes.Stream) + " in " + filepath.Base(log.Stream()) +
			" are left from a stream that is turned off, and its copies of events never expire"
		add(health.StreamLeft, detail,
			removeFolderCommand(log.Stream())+", unless other programs will read that stream again")
	}
	return findings
}

func removeFolderCommand(path string) string {
	return "`" + platform.ByShell("rm -r ", "cmd /c rmdir /s ") + human.ShellQuote(path) + "`"
}

// ForecastText says when the disk will be full, as in "at 2 GiB/h the disk is full in 5h". An
// estimate of 0 means that there is none.
func ForecastText(forecast admin.Forecast) string {
	rate := human.Size(forecast.BytesPerHour)
	outcome := "the disk is full"
	if forecast.LimitedByMaxDisk {
		outcome = "max_disk (in Go, MaxDisk) is reached"
	}

	switch {
	case forecast.Estimate > 0 && forecast.Estimate < time.Second:
		return outcome
	case forecast.ReliableEstimate > 0:
		return fmt.Sprintf("at %s/h %s in %s", rate, outcome, human.Duration(forecast.ReliableEstimate))
	case forecast.Estimate > 0:
		return fmt.Sprintf("at %s/h %s in %s, if the rate of this short period continues",
			rate, outcome, human.Duration(forecast.Estimate))
	case forecast.BytesPerHour == 0:
		return "too few recent events to predict when it will be full"
	}
	return fmt.Sprintf("at %s/h the disk is not expected to fill, unless a backlog prevents pruning", rate)
}
