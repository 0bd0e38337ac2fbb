package standalone

import (
	"context"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/fleet"
	"outlog/internal/health"
	runner "outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/node"
)

// addUploadProblems asks a running site why it cannot upload to headquarters, and adds the
// reasons to the report.
func addUploadProblems(ctx context.Context, config *runner.Config, report *check.Report) {
	owner, err := serviceclient.Owner(node.DatabasePath(config.Dir))
	if err != nil {
		return
	}

	for _, reason := range serviceclient.HealthReasons(ctx, owner, config.Access.Token) {
		if reason.Symptom == health.SymptomSiteNotConnected && report.NotConnected != "" {
			report.NotConnected = reason.Detail
		} else if reason.Symptom == health.SymptomNotUploaded || reason.Component == fleet.CredentialsComponent {
			report.Warnings = append(report.Warnings, reason.String()+"; "+reason.Advice)
		}
	}
}
