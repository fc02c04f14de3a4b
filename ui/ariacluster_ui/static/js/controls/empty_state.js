// A placeholder where there is nothing to show.
import { Icon, url } from "ariacluster";
import template from "ariacluster/controls/empty_state.vue";

export default {
  components: { Icon },
  props: { icon: String, heading: String, text: String, action: String, to: String },
  methods: { url },
  template,
};
