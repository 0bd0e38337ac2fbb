package intakestate

// DefaultTable is the default name of the outbox table.
const DefaultTable = "outbox"
