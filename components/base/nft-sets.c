/*
 * Lets nft 1.0.6 read the sets that nft 1.1.2 and later create. Images with nft preload this library.
 *
 * nft reads the sets of all tables before it changes one. Newer versions describe a key such as `type ipv4_addr` with an
 * expression for which 1.0.6 has no parser, and 1.0.6 calls the null pointer. The description is optional, so this library hides it.
 *
 * The images cannot have a newer nft: the sets of kayak and kube-proxy would then crash the nft of older machines.
 */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>

/* From libnftnl's set.h and udata.h, and nftables' expression.h. The kernel stores these numbers, so they cannot change. */
enum { SET_USERDATA = 13, KEY_TYPEOF = 3, DATA_TYPEOF = 4, TYPEOF_EXPR = 0, EXPR_VALUE = 4, UNKNOWN = 255 };

/* User data is a sequence of attributes. The value of a description begins with an attribute that has the expression's kind. */
struct attribute {
	uint8_t type, size, value[];
};

static int is_unreadable(const struct attribute *attribute)
{
	const struct attribute *expression = (const void *)attribute->value;
	uint32_t kind;

	if (attribute->type != KEY_TYPEOF && attribute->type != DATA_TYPEOF)
		return 0;
	if (attribute->size < sizeof *expression + sizeof kind || expression->type != TYPEOF_EXPR)
		return 0;
	__builtin_memcpy(&kind, expression->value, sizeof kind);
	return kind == EXPR_VALUE;
}

/* Changes the process's copy of the data. nft skips attributes of unknown types. */
const void *nftnl_set_get_data(const void *set, uint16_t what, uint32_t *size)
{
	uint8_t *(*original)(const void *, uint16_t, uint32_t *) = dlsym(RTLD_NEXT, __func__);
	uint8_t *data = original(set, what, size);

	if (!data || what != SET_USERDATA)
		return data;
	for (uint32_t end = 0; end + sizeof(struct attribute) <= *size;) {
		struct attribute *attribute = (void *)(data + end);

		end += sizeof *attribute + attribute->size;
		if (end <= *size && is_unreadable(attribute))
			attribute->type = UNKNOWN;
	}
	return data;
}
