package feature

// SlowDeliveries adds the time that large assignments need on a slow link to the delivery timeout.
var SlowDeliveries = Feature{9, "more time for the delivery of large assignments"} //nolint:gochecknoglobals // a constant
