module rusd/tools/throttle

go 1.26
