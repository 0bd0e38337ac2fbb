package web

import (
	"context"
	"net/http"
)

const livenessPath = "/healthz"

// Health adds to mux
//
//   - GET /healthz: 200 while the process serves, whatever state it is in;
//   - GET /readyz: 200 when check returns no reason, else 503 with the reasons; and the
//     warnings, if there are any.
func Health(mux *http.ServeMux, check func(ctx context.Context) (reasons, warnings []string)) {
	mux.HandleFunc("GET "+livenessPath, func(w http.ResponseWriter, _ *http.Request) {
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
