package doctor

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/locate"
	"outlog/internal/service/status"
)

// Thresholds above which a figure becomes a finding.
const (
	largeWAL  = 256 << 20
	fullSoon  = 7 * 24 * time.Hour
	fullLater = 30 * 24 * time.Hour
)

// diagnose turns a status and a disk forecast into findings. startAdvice says how to start the
// log's program.
func diagnose(s *status.Document, f admin.Forecast, start string) []health.Reason {
	list := slices.Concat(diagnoseProcess(s, start), s.Health)
	if s.Running != nil && !s.Program.HasTargets { // `outlog run` reports its removed targets itself
		list = append(list, abandoned(s.Consumers)...)
	}
	return append(list, diagnoseDisk(s, f)...)
}

// diagnoseProcess reports a node that is not running, or whose status could not be fetched.
func diagnoseProcess(s *status.Document, start string) []health.Reason {
	switch {
	case s.IsWaiting(): // s.Health has the reason.
		return nil
	case s.Owner == nil:
		return []health.Reason{health.NotRunning.Reason(health.ProcessStage, "outlog is not running, so nothing is delivered; stored events are safe", start)}
	case s.Owner.Address == "":
		command := fmt.Sprintf(platform.ByShell("`ps -p %d`", "`tasklist /fi \"pid eq %d\"`"), s.Owner.PID)
		return []health.Reason{health.ServesNoHTTP.Reason(health.ProcessStage, fmt.Sprintf("process %d owns the directory, and serves no HTTP", s.Owner.PID),
			command+" shows the process; if it is your own Go program, call ops.Serve in it, see docs/go/embedding.md")}
	case s.Running == nil:
		return []health.Reason{health.NotAnswering.Reason(health.ProcessStage, s.RunningError, "if the service has a token, set OUTLOG_TOKEN; otherwise check its log")}
	}
	return nil
}

// diagnoseRemovedConsumers reports consumers that the running program no longer has, and whose
// cursors keep events from being pruned.
func abandoned(consumers []health.Consumer) (list []health.Reason) {
	for _, c := range consumers {
		if !c.Running && c.LagEvents > 0 {
			list = append(list, health.TargetUnconfigured.Reason(health.ConsumerComponent(c.Name),
				fmt.Sprintf("the running program does not have it, and events after position %d are kept for it", c.Position),
				"`outlog targets remove "+human.ShellQuote(c.Name)+"`, unless a program will have it again"))
		}
	}
	return list
}

// diagnoseDisk reports a large WAL, a disk that will be full soon, and a quarantined store of the
// broker. It needs no running node.
func diagnoseDisk(s *status.Document, f admin.Forecast) (list []health.Reason) {
	add := func(kind *health.Kind, detail, advice string) {
		list = append(list, kind.Reason(health.DiskStage, detail, advice))
	}
	log := locate.Log(s.Dir)

	if s.Bytes.WAL > largeWAL {
		detail := "the write-ahead log has " + human.Size(s.Bytes.WAL)
		if r := s.WAL.Oldest; r != nil {
			detail += ", kept for a read since " + r.Since.UTC().Format(time.RFC3339) + ": " + r.Query
		}
		add(health.WALLarge, detail, health.OpenFilesTool+" shows the programs that have "+human.ShellQuote(log.Database())+" open")
	}

	room := fmt.Sprintf("%s free; %s", human.Size(s.Bytes.Free), ForecastText(f))
	switch {
	case f.Full > 0 && f.Full < fullSoon:
		add(health.FullSoon, room, "`outlog prune --help` shows how to remove old events")
	case f.Full > 0 && f.Full < fullLater:
		add(health.FullLater, room, "set retention and forget; see docs/reference/retention.md")
	}

	if bad := log.Stream() + ".bad"; s.Bytes.Quarantine > 0 {
		add(health.StoreQuarantined, human.Size(s.Bytes.Quarantine)+" in "+filepath.Base(bad),
			"`"+platform.ByShell("rm -r ", "cmd /c rmdir /s ")+human.ShellQuote(bad)+"` after you have examined it")
	}
	return list
}

// ForecastText says when the disk will be full.
func ForecastText(f admin.Forecast) string {
	rate := human.Size(f.BytesPerHour)
	full := "the disk is full"
	if f.MaxDisk {
		full = "max_disk is reached"
	}

	switch {
	case f.Estimate > 0 && f.Estimate < time.Second:
		return full
	case f.Full > 0:
		return fmt.Sprintf("at %s/h %s in %s", rate, full, human.Duration(f.Full))
	case f.Estimate > 0:
		return fmt.Sprintf("at %s/h %s in %s, if the rate of this short period continues", rate, full, human.Duration(f.Estimate))
	case f.BytesPerHour == 0:
		return "too few recent events to predict when it will be full"
	}
	return fmt.Sprintf("at %s/h the disk is not expected to fill", rate)
}
