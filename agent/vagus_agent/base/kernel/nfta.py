"""The numbers of nftables' netlink attributes.

`nfta.RULE_CHAIN` is NFTA_RULE_CHAIN in linux/netfilter/nf_tables.h, which documents each attribute. The MATCH and
TARGET attributes are in nf_tables_compat.h.
"""

from __future__ import annotations

from typing import Final

BITWISE_SREG: Final = 1
BITWISE_DREG: Final = 2
BITWISE_LEN: Final = 3
BITWISE_MASK: Final = 4
BITWISE_XOR: Final = 5
BITWISE_OP: Final = 6

BYTEORDER_SREG: Final = 1
BYTEORDER_DREG: Final = 2
BYTEORDER_OP: Final = 3
BYTEORDER_LEN: Final = 4
BYTEORDER_SIZE: Final = 5

CHAIN_TABLE: Final = 1
CHAIN_NAME: Final = 3
CHAIN_HOOK: Final = 4
CHAIN_POLICY: Final = 5
CHAIN_TYPE: Final = 7

CMP_SREG: Final = 1
CMP_OP: Final = 2
CMP_DATA: Final = 3

COUNTER_BYTES: Final = 1
COUNTER_PACKETS: Final = 2

CT_DREG: Final = 1
CT_KEY: Final = 2

DATA_VALUE: Final = 1
DATA_VERDICT: Final = 2

DUP_SREG_ADDR: Final = 1
DUP_SREG_DEV: Final = 2

DYNSET_SET_NAME: Final = 1
DYNSET_OP: Final = 3
DYNSET_SREG_KEY: Final = 4
DYNSET_TIMEOUT: Final = 6
DYNSET_EXPR: Final = 7

EXPR_NAME: Final = 1
EXPR_DATA: Final = 2

FWD_SREG_DEV: Final = 1

GEN_ID: Final = 1

HASH_SREG: Final = 1
HASH_DREG: Final = 2
HASH_LEN: Final = 3
HASH_MODULUS: Final = 4
HASH_SEED: Final = 5
HASH_OFFSET: Final = 6

HOOK_HOOKNUM: Final = 1
HOOK_PRIORITY: Final = 2
HOOK_DEV: Final = 3

IMMEDIATE_DREG: Final = 1
IMMEDIATE_DATA: Final = 2

LIMIT_RATE: Final = 1
LIMIT_UNIT: Final = 2
LIMIT_BURST: Final = 3
LIMIT_TYPE: Final = 4
LIMIT_FLAGS: Final = 5

LIST_ELEM: Final = 1

LOG_GROUP: Final = 1
LOG_PREFIX: Final = 2
LOG_SNAPLEN: Final = 3
LOG_QTHRESHOLD: Final = 4

LOOKUP_SET: Final = 1
LOOKUP_SREG: Final = 2
LOOKUP_DREG: Final = 3
LOOKUP_FLAGS: Final = 5

MATCH_NAME: Final = 1
MATCH_REV: Final = 2
MATCH_INFO: Final = 3

META_DREG: Final = 1
META_KEY: Final = 2
META_SREG: Final = 3

NAT_TYPE: Final = 1
NAT_FAMILY: Final = 2
NAT_REG_ADDR_MIN: Final = 3

NG_DREG: Final = 1
NG_MODULUS: Final = 2
NG_TYPE: Final = 3

OBJ_TABLE: Final = 1
OBJ_NAME: Final = 2
OBJ_TYPE: Final = 3
OBJ_DATA: Final = 4

OBJREF_IMM_TYPE: Final = 1
OBJREF_IMM_NAME: Final = 2

PAYLOAD_DREG: Final = 1
PAYLOAD_BASE: Final = 2
PAYLOAD_OFFSET: Final = 3
PAYLOAD_LEN: Final = 4
PAYLOAD_SREG: Final = 5
PAYLOAD_CSUM_TYPE: Final = 6
PAYLOAD_CSUM_OFFSET: Final = 7

RANGE_SREG: Final = 1
RANGE_OP: Final = 2
RANGE_FROM_DATA: Final = 3
RANGE_TO_DATA: Final = 4

RULE_TABLE: Final = 1
RULE_CHAIN: Final = 2
RULE_HANDLE: Final = 3
RULE_EXPRESSIONS: Final = 4
RULE_USERDATA: Final = 7

SET_TABLE: Final = 1
SET_NAME: Final = 2
SET_FLAGS: Final = 3
SET_KEY_TYPE: Final = 4
SET_KEY_LEN: Final = 5
SET_ID: Final = 10
SET_TIMEOUT: Final = 11
SET_USERDATA: Final = 13

SET_ELEM_KEY: Final = 1
SET_ELEM_DATA: Final = 2
SET_ELEM_FLAGS: Final = 3
SET_ELEM_EXPIRATION: Final = 5

SET_ELEM_LIST_TABLE: Final = 1
SET_ELEM_LIST_SET: Final = 2
SET_ELEM_LIST_ELEMENTS: Final = 3

TABLE_NAME: Final = 1
TABLE_FLAGS: Final = 2
TABLE_HANDLE: Final = 4

TARGET_NAME: Final = 1
TARGET_REV: Final = 2
TARGET_INFO: Final = 3

VERDICT_CODE: Final = 1
VERDICT_CHAIN: Final = 2
