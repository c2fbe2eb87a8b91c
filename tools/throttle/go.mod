module rusd/tools/throttle

go 1.27.0
