// Package lab tests a cluster of real processes while it injects faults: it kills and freezes processes, cuts the
// network, fills disks and changes clocks.
//
// There are two types of scenarios. In the first type, clients start runs all the time. Afterwards, the lab collects a
// history and calls package check to find violated invariants. The history contains the tasks that the workers recorded
// themselves, the calls of the clients, and the state changes from the log, which the lab replays. The second type
// measures delays, for example the time until another worker starts the task of a killed worker, and compares them with
// their limits. The scenarios "classes" and "ports" belong to the second type, but also check the answers that their
// clients got.
package lab
