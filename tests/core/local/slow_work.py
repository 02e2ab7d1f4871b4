"""Commands that must not wait for a slow owner of the key k, with their replies. Each client puts its name for the #."""

WORK = {
    "SET {k}lock# v NX": "OK",
    "SET {k}plain# v": "OK",
    "INCR {k}count#": "1",
    "RW.AT strong GET {k}lock#": "v",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 {k}script#": "1",
    "MULTI; SET {k}ticket# 0 NX; INCR other#; EXEC": "[OK, 1]",
}
