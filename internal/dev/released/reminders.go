package released

import "strings"

// ResumeReminders starts outlog on the installation "reminders", and waits for the reminders that
// have become due since the kill.
//
// It returns all deliveries, and lines that describe the commands' output.
func ResumeReminders(in Installation) (arrivals []Arrival, surface []string) {
	receiver := NewReceiver(in.T, nil)
	in = in.Sending(receiver)

	service := in.Start("run")
	in.Tenant("acme").Emit("Reminded", "soon-3", "cancelled-3")
	in.Until("crm has caught up", receiver.Has("crm", "soon-3", "cancelled-3", "other-2"))
	service.Stop()

	for _, command := range []string{"status --json", "targets --json", "explain order/acme:cancelled --json", "verify --json"} {
		surface = append(surface, printed(in.Try, "reminders: "+command, strings.Fields(command))...)
	}
	return receiver.Arrivals(), unique(surface)
}

// ResumeGained starts outlog on the installation "gained", and waits for the reminders that the renamed
// target has gained.
//
// It returns all deliveries, and lines that describe the commands' output.
func ResumeGained(in Installation) (arrivals []Arrival, surface []string) {
	receiver := NewReceiver(in.T, nil)
	in = in.Sending(receiver)

	service := in.Start("run")
	followUps := []string{"sent-2", "overdue-2", "pending-2", "cancelled-2"}
	in.Emit("Reminded", followUps...)
	in.Until("crm has caught up", receiver.Has("crm", followUps...))
	service.Stop()

	for _, command := range []string{"targets --json", "verify --json"} {
		surface = append(surface, printed(in.Try, "gained: "+command, strings.Fields(command))...)
	}
	return receiver.Arrivals(), unique(surface)
}
