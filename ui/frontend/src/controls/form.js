import { newSubmission } from "@/requests.js";

// A mixin that gives a form its `submission`, and provides that to its FieldNote and FormError components.
export const formMixin = {
  data: () => ({ submission: newSubmission() }),
  provide() {
    return { submission: this.submission };
  },
};
