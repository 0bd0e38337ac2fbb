package web

import (
	"context"
	"net/http"
)

const livenessPath = "/healthz"

// Health adds to mux
//
//   - GET /healthz: 200, or 503 when hung reports that the process makes no progress;
//   - GET /readyz: 200 when check returns no reason, else 503 with the reasons; and the
//     warnings, if there are any.
func Health(mux *http.ServeMux, hung func() bool, check func(ctx context.Context) (reasons, warnings []string)) {
	mux.HandleFunc("GET "+livenessPath, func(w http.ResponseWriter, _ *http.Request) {
		if hung() { // without the cause, because this route needs no token
			JSON(w, http.StatusServiceUnavailable, map[string]string{"status": "hung"})
			return
		}
		JSON(w, http.StatusOK, map[string]string{"status": "ok"})
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		why, warnings := check(r.Context())
		status := http.StatusOK
		if len(why) > 0 {
			status = http.StatusServiceUnavailable
		}
		JSON(w, status, struct {
			Ready    bool     `json:"ready"`
			Reasons  []string `json:"reasons"`
			Warnings []string `json:"warnings,omitempty"`
		}{len(why) == 0, append([]string{}, why...), warnings})
	})
}
